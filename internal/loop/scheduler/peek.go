package scheduler

import "slices"

// peek gets a share group a record to probe with that the broker has not delivered: see [Peek].
type peek[R comparable] struct {
	isRunning bool     // a Peek waits for its [Peeked]
	behind    R        // the Behind of the latest Peek
	behindID  recordID // the partition and offset of behind

	record R     // the peeked record that waits for its probe; the zero value if none does
	offset int64 // the offset of record

	tokens map[int64]uint64 // the tokens of peeked records, by offset, since a record may be peeked at again
}

func (pk *peek[R]) begin(behind *Record[R]) {
	pk.isRunning = true
	pk.behind = behind.Value
	pk.behindID = behind.id()
}

func (pk *peek[R]) end(record R, offset int64) {
	pk.isRunning = false
	pk.record = record
	pk.offset = offset
}

func (pk *peek[R]) hasRecord() bool {
	var none R
	return pk.record != none
}

func (pk *peek[R]) dropRecord() {
	var none R
	pk.record = none
}

// renewToken records the success of the peeked record at an offset.
func (pk *peek[R]) renewToken(offset int64, issuer *tokens) {
	pk.tokens[offset] = issuer.renew(pk.tokens[offset])
}

func (pk *peek[R]) forgetTokens() { clear(pk.tokens) }

// isPeeked reports whether c probes a record that the member does not hold.
func (c *Call[R]) isPeeked() bool { return c.Probe && len(c.records) == 0 }

// peekBehind looks for an undelivered record behind r, unless a peek or a probe without a buffered record is in progress.
func (s *Scheduler[R]) peekBehind(r *Record[R]) {
	if s.peek.isRunning || slices.ContainsFunc(s.calls.running, (*Call[R]).isPeeked) {
		return
	}
	s.peek.begin(r)
	s.emit(Peek[R]{Behind: r.Value})
}

func (s *Scheduler[R]) startPeekedProbe() {
	c := &Call[R]{
		Records: []R{s.peek.record}, Began: s.clock.now, Probe: true,
		seq: s.clock.nextSeq(), peekedOffset: s.peek.offset, peekedBehind: s.peek.behind,
	}
	s.peek.dropRecord()
	s.run(c)
}
