package publisher

import (
	"errors"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

// runner makes attempts for groups of calls, and decides what each attempt's result means for its calls.
type runner struct {
	pool         *txnsession.Pool
	tc           *transport.Client
	preview      *writer.Preview
	producerOpts []kgo.ProducerOpt
	quarantine   *quarantine
	scouts       *scouts
	avoided      avoidedPartitions
	latency      ackLatency
	commits      atomic.Int64
}

// outsideQueue is the makeRoom of halves and scouts, which do not count toward maxRunning.
func outsideQueue() {}

// runShared runs those calls that may still share a transaction. The others start over.
func (r *runner) runShared(calls []*call, makeRoom func()) {
	group := make([]*call, 0, len(calls))
	for _, c := range calls {
		isCanceled := c.ctx.Err() != nil
		s, _ := r.quarantine.find(c.destinations)
		wouldStall := s != nil
		if isCanceled || wouldStall {
			c.finish(errStartOver)
		} else {
			group = append(group, c)
		}
	}
	if len(group) == 0 {
		makeRoom()
		return
	}
	r.newAttempt(group, makeRoom).run(r.pool)
}

// runScout runs c alone. It returns when the session is released, which can be long after c has its result.
func (r *runner) runScout(c *call) {
	a := r.newAttempt([]*call{c}, outsideQueue)
	a.isScout = true
	a.run(r.pool)
}

// newAttempt returns an attempt that calls makeRoom when it has stalled or has its result.
func (r *runner) newAttempt(group []*call, makeRoom func()) *attempt {
	return &attempt{
		group:        group,
		tc:           r.tc,
		preview:      r.preview,
		producerOpts: r.producerOpts,
		quarantine:   r.quarantine,
		scouts:       r.scouts,
		avoided:      &r.avoided,
		latency:      &r.latency,
		onStall:      makeRoom,
		onResult: func(err error) {
			r.settle(group, err)
			makeRoom()
		},
	}
}

// settle gives each call of a group its result, or another attempt.
//
// A failure counts only against a call that was alone, because an error need not name the record that caused it: a
// broker rejects a whole batch. Halving finds one bad call among n in about 2*log2(n) transactions.
func (r *runner) settle(group []*call, err error) {
	switch {
	case err == nil:
		r.commits.Add(1)
		finishAll(group, nil)
	case errors.Is(err, errStartOver):
		finishAll(group, err)
	case mayBeCommitted(err): // another attempt could commit the records twice
		finishAll(group, ownError(sessionErrors.OutcomeUnknownError(opPublish, err)))
	case door.Of(r.pool).Stopped() != nil: // each call then reports why the pool has stopped
		finishAll(group, errStartOver)
	case len(group) == 1:
		finishAll(group, markIfRejected(group[0].notCommitted(err)))
	default:
		for _, c := range group {
			c.lastCause = newCause(errSharedFailure)
		}
		half := len(group) / 2
		go r.runShared(group[:half], outsideQueue)
		go r.runShared(group[half:], outsideQueue)
	}
}

func finishAll(group []*call, err error) {
	for _, c := range group {
		c.finish(err)
	}
}
