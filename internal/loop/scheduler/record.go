package scheduler

// Record is a fetched record. The source sets the exported fields.
//
// A record is linked in two ways. Its partition has a list of all buffered records in the order of their offsets, and
// the record stays in that list until it is committed. While a call could take it, the record is also in one of the
// partition's queues, from which the scheduler picks the records of the next call.
//
// The small fields come last and need little padding, because a member may buffer hundreds of thousands of records.
type Record[R comparable] struct {
	Value       R
	Offset      int64
	LeaderEpoch int32
	Size        int32

	seq       uint64 // a number that is higher for each record that enters the buffer later
	partition *partition[R]
	next      *Record[R] // the next record in the partition's list
	successor *Record[R] // the next record that must wait for this one: of its partition, or with ByKey of its key
	call      *Call[R]   // the call that has the record; nil while it is queued
	retry     *retry[R]  // nil unless it has failed or is postponed
	cause     *error     // why it was last requeued; nil if it never was

	// chain describes all buffered records with this record's key: how many of them wait, and how long their calls
	// take. They share it. It is nil without ByKey, and until a second record with the key is buffered.
	chain *chain

	// token numbers this record's success, if it has succeeded while another record was failing. Otherwise it is 0. Each
	// dead letter needs the success of a different record as proof that there is no outage, and the number keeps one
	// success from being used twice: see [tokens].
	token uint64

	place uint32  // its position among the records that share its chain, counted from 0
	index int32   // its position in the heap of its queue
	state state   // where it is on its way to a commit
	queue queueID // which of the partition's queues it is in, if any
	waits bool    // the record whose successor it is has not been processed, so no call may begin with this one

	// outputNeed is set if an earlier call of the record was undone because of the size of its output. It says what the
	// next call needs in order to get further.
	outputNeed outputNeed

	isDetached bool // Value is a copy that shares no memory with the fetch response

	// isSpare means that a sink holds the record back, to run it when only a success can tell whether another record is
	// poison or the destination is down: see [spares].
	isSpare bool

	// failedProbes is how often the record has failed in a call that tested for an outage, as a probe or a spare, since
	// it last succeeded as a probe.
	failedProbes uint8

	// Untouched means that a share group's record is in its first delivery and has not run.
	Untouched bool
}

// state is where a record is on its way to a commit.
type state uint8

const (
	removed    state = iota // it is not in the buffer
	queued                  // it waits for a call
	running                 // its call has not been processed yet
	processed               // its call waits for a commit
	committing              // its call is in a commit, or was written ahead
	releasing               // it is being returned to a share group
)

func (r *Record[R]) isProcessed() bool { return r.state == processed || r.state == committing }

// after returns the position that follows r.
func (r *Record[R]) after() Position { return Position{r.Offset + 1, r.LeaderEpoch} }

// dropReferences lets go of what a removed record points to. Records are allocated together, so one that stays must not
// keep the others' memory alive.
func (r *Record[R]) dropReferences() {
	var none R
	r.Value = none
	r.successor = nil
	r.call = nil
	r.cause = nil
}

// setState changes a record's state, and keeps the counts of queued records. If the record is no longer queued, setState
// also takes it out of its partition's queue, so that no other call picks it. It does not do the reverse: a record that is
// queued again may have to wait for an earlier one, and [Scheduler.list] puts it in a queue when its turn has come.
func (s *Scheduler[R]) setState(r *Record[R], to state) {
	switch {
	case r.state == queued && to != queued:
		s.unlist(r)
		s.queued--
		r.partition.queued--
	case r.state != queued && to == queued:
		s.queued++
		r.partition.queued++
	}
	r.state = to
}
