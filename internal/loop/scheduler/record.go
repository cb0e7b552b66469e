package scheduler

// Record is a fetched record. The source sets the exported fields.
type Record[R comparable] struct {
	Value       R
	Offset      int64
	LeaderEpoch int32
	Size        int32

	seq       uint64 // its place in the order of fetching
	partition *partition[R]
	next      *Record[R] // the next record in the partition
	successor *Record[R] // the next record that must wait for this one
	call      *Call[R]   // the call that has the record; nil while it is queued
	retry     *retry[R]  // nil unless it has failed or is postponed
	cause     *error     // why it was last requeued; nil if it never was
	chain     *chain     // with ByKey, what it shares with the other buffered records of its key; nil if there were none
	token     uint64     // the token that was issued for its success, or 0: see [tokens]

	place        uint32 // its position in its chain
	index        int32  // its position in its queue's heap
	state        state
	queue        queueID
	waits        bool // its predecessor is not processed
	bulk         bulk
	isDetached   bool  // Value is a copy that shares no memory with the fetch response
	isSpare      bool  // it is held back as one of the [spares]
	failedProbes uint8 // how often it has failed as a probe or a spare since it last succeeded as a probe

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

// setState changes a record's state, and keeps the counts of queued records. It unlists a record that is no longer queued.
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
