package shareconsumer_test

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
)

// attempt is a transaction of a worker that has tried to stage records.
type attempt struct {
	ident    ident
	commitAt time.Time // when its Commit was called
	ended    time.Time // when its fate was decided, at the latest
	cuts     *cuts     // of its worker's connections
	recs     map[string]input
}

// ident is a transaction's producer ID and epoch, taken from its records.
type ident struct {
	id    int64
	epoch int16
}

// input is one record as an attempt had it.
type input struct {
	partition int32
	fetched   time.Time // when the Poll returned it
	deadline  time.Time // of its lock
}

// cuts is a hook that records when connections close. The ledger's mu guards it.
type cuts struct {
	ledger *ledger
	at     []time.Time
}

func (c *cuts) OnBrokerDisconnect(kgo.BrokerMetadata, net.Conn) {
	now := time.Now()
	c.ledger.note(func() { c.at = append(c.at, now) })
}

// span is a time while something was done to the cluster.
type span struct{ from, to time.Time }

func since(from time.Time) span { return span{from, time.Now()} }

// ledger has what the workers tried, and what was done to the cluster: enough to
// say why an input is in two committed transactions.
type ledger struct {
	mu        sync.Mutex
	attempts  []*attempt
	moves     map[int32][]span // of a partition's leader
	deaths    map[int32][]span // of the node that was the leader
	stalls    []span           // of markers
	committed int
}

func newLedger() *ledger {
	return &ledger{moves: make(map[int32][]span), deaths: make(map[int32][]span)}
}

func (l *ledger) open(of ident, by *cuts, b shareconsumer.Batch, polled time.Time) *attempt {
	a := &attempt{ident: of, cuts: by, recs: make(map[string]input)}
	for _, r := range b.Records {
		a.recs[string(r.Value)] = input{r.Partition, polled, r.AcquisitionDeadline()}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.attempts = append(l.attempts, a)
	return a
}

func (l *ledger) beginCommit(a *attempt) {
	l.mu.Lock()
	defer l.mu.Unlock()
	a.commitAt = time.Now()
}

// end records that a has ended, and the outcome as far as its worker knows.
func (l *ledger) end(a *attempt, committed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	a.ended = time.Now()
	if committed {
		l.committed += len(a.recs)
	}
}

func (l *ledger) note(what func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	what()
}

// The cases in which KIP-1289 v1 allows a duplicate, numbered like its corner cases. It has
// none for a lost member, whose records the leader releases immediately.
const (
	caseBroker    = "1: a node died with the staged record"
	caseLock      = "6: the lock ran out between the pre-commit check and the end"
	caseLeader    = "12: the leader moved between stage and end"
	caseMarker    = "13: the marker came when the lock was over"
	caseMember    = "a connection of the member broke between the pre-commit check and the marker"
	caseUnknown   = "unexplained"
	caseUnmatched = "not of the attempts"
)

// explain says why an input that these transactions have committed was given out
// again after the first of them had staged it.
func (l *ledger) explain(value string, committed []ident) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var both []*attempt
	for _, a := range l.attempts {
		if _, ok := a.recs[value]; ok && slices.Contains(committed, a.ident) {
			// One that was aborted before it wrote anything left its epoch to the next.
			both = append(slices.DeleteFunc(both, func(b *attempt) bool { return b.ident == a.ident }), a)
		}
	}
	if len(both) != len(committed) {
		return caseUnmatched
	}
	slices.SortFunc(both, func(a, b *attempt) int { return a.recs[value].fetched.Compare(b.recs[value].fetched) })
	return l.between(both[0], both[0].recs[value], both[1].recs[value])
}

func (l *ledger) between(first *attempt, in, again input) string {
	end := l.marked(first.ended)
	open := func(s span) bool {
		return s.to.After(in.fetched) && s.from.Before(again.fetched) && (end.IsZero() || s.from.Before(end))
	}
	switch {
	case first.commitAt.After(in.deadline):
		return caseUnknown // it was to see that
	case slices.ContainsFunc(l.deaths[in.partition], open):
		return caseBroker
	case slices.ContainsFunc(l.moves[in.partition], open):
		return caseLeader
	case slices.ContainsFunc(first.cuts.at, func(at time.Time) bool {
		return open(span{at.Add(-100 * time.Millisecond), at}) // a client may see it after the broker
	}):
		return caseMember // the records were released then, whenever somebody fetched them
	case again.fetched.Before(in.deadline):
		return caseUnknown // the first held it
	case slices.ContainsFunc(l.stalls, func(s span) bool { return s.from.Before(in.deadline) && s.to.After(in.deadline) }):
		return caseMarker
	case end.IsZero(), end.After(in.deadline):
		return caseLock
	}
	return caseUnknown
}

// marked returns when the markers of a transaction that ended are there: later
// where they were stalled.
func (l *ledger) marked(ended time.Time) time.Time {
	for _, s := range l.stalls { // in the order of their ends
		if s.from.Before(ended) && s.to.After(ended) {
			ended = s.to
		}
	}
	return ended
}

// history is all that is known of an input.
func (l *ledger) history(value string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var b strings.Builder
	at := func(t time.Time) string { return t.Format("04:05.000") }
	for _, a := range l.attempts {
		in, ok := a.recs[value]
		if !ok {
			continue
		}
		fmt.Fprintf(&b, "%s of partition %d in %v: fetched %s, locked until %s, commit called %s, ended %s; moves",
			value, in.partition, a.ident, at(in.fetched), at(in.deadline), at(a.commitAt), at(a.ended))
		for _, s := range slices.Concat(l.moves[in.partition], l.deaths[in.partition]) {
			if s.to.After(in.fetched.Add(-time.Second)) && s.from.Before(in.deadline.Add(time.Second)) {
				fmt.Fprintf(&b, " %s to %s", at(s.from), at(s.to))
			}
		}
		b.WriteString("; stalls")
		for _, s := range l.stalls {
			if s.to.After(in.fetched) && s.from.Before(in.deadline) {
				fmt.Fprintf(&b, " %s to %s", at(s.from), at(s.to))
			}
		}
		b.WriteString("; cuts")
		for _, cut := range a.cuts.at {
			if cut.After(in.fetched) && cut.Before(in.deadline) {
				b.WriteString(" " + at(cut))
			}
		}
		b.WriteByte('\n')
	}
	return b.String()
}
