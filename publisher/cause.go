package publisher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/txnsession"
)

// A call whose context is done has usually had no error of its own: it has waited, or its attempts were interrupted. So
// calls and stalls remember what has last held them up, and the call's error names the latest of those causes.
//
// A cause goes only to those whom it concerns. The error of another partition in the same transaction would send an
// operator to the wrong topic, and could make the call's error match a code that its own records never got. A quota
// concerns all calls of the transaction, because it applies to the client.

// cause is what has held up a call or a partition, and when that was seen.
type cause struct {
	err error // nil if nothing is known
	at  time.Time
}

func newCause(err error) cause { return cause{err, time.Now()} }

// supersedes reports whether c is known, and other is unknown or older.
func (c cause) supersedes(other cause) bool {
	return c.err != nil && (other.err == nil || c.at.After(other.at))
}

var (
	errSharedStall   = errors.New("another call's records have stalled the shared transaction")
	errSharedFailure = errors.New("a shared transaction has failed, and its calls are repeated in smaller ones")

	// errNotBegun is the cause of the context of an attempt that is interrupted before it has a transaction.
	errNotBegun error = &rewordedError{"no transaction could begin", context.Canceled}
)

// sessionCause returns the cause for the calls of an attempt to which Pool.Do has given no transaction. It keeps only
// the message, because the predicates would otherwise read the session's error.
func sessionCause(err error) error {
	if e, ok := errors.AsType[*txnsession.Error](err); ok && e.Err != nil {
		return errors.New(e.Err.Error())
	}
	return nil
}

// sharedStallCause returns the cause for the calls whose own records are written. throttled may be nil.
func sharedStallCause(throttled error) error {
	if throttled == nil {
		return errSharedStall
	}
	return fmt.Errorf("%w: %w", errSharedStall, throttled)
}

// commitCause returns the cause for the calls of a commit that has not ended. obstacle may be nil.
func commitCause(id string, obstacle error) error {
	text := "the coordinator of " + id + " has not confirmed the commit"
	if obstacle != nil {
		text += ": " + obstacle.Error()
	}
	return errors.New(text)
}

// waitReasons holds the partitions of a transaction that have records without a result, and why they wait. See
// writer.Writer.Unwritten.
type waitReasons map[coordinator.Partition]error

// of returns why the records for d wait, or nil if that is unknown. If d is no single partition, the error
// names the one that holds its records up.
func (w waitReasons) of(d destination) error {
	if err := w[d.Partition]; err != nil {
		return err
	}
	for partition, err := range w {
		mayBeTheSame := partition.Topic == d.Topic && (d.Index < 0 || partition.Index < 0)
		if mayBeTheSame && err != nil {
			return fmt.Errorf("%v: %w", destination{Partition: partition}, err)
		}
	}
	return nil
}

// ofCall returns why the first of destinations waits that has a reason, or nil.
func (w waitReasons) ofCall(destinations []destination) error {
	for _, d := range destinations {
		if err := w[d.Partition]; err != nil {
			return fmt.Errorf("%v: %w", d, err)
		}
		if err := w.of(d); err != nil {
			return err
		}
	}
	return nil
}

// explain adds what has held up c to err, the error that ends its wait.
func (p *Publisher) explain(c *call, err error) error {
	last := c.lastCause
	if d, ofStall, isStalled := p.quarantine.causeFor(c.destinations); isStalled {
		err = fmt.Errorf("%w; %v has stalled", err, d)
		switch {
		case !last.supersedes(ofStall):
			last = ofStall
		case ofStall.err != nil: // often the reason for what came later, as when the stall has tied up all sessions
			last.err = fmt.Errorf("%w; later: %w", ofStall.err, last.err)
		}
	} else if c.isQueued {
		err = fmt.Errorf("%w; the call was queued behind other calls' transactions", err)
	}
	return p.withCause(c, err, last.err)
}

// explainUnfinished is explain for a call that an attempt still owns.
func (p *Publisher) explainUnfinished(c *call, err error) error {
	var last error
	if a := c.attempt.Load(); a != nil {
		last = a.obstacleOf(c.destinations)
	}
	return p.withCause(c, err, last)
}

// withCause adds last, which may be nil, to err. An outage of the whole cluster replaces it, and a quota is added to it.
func (p *Publisher) withCause(c *call, err, last error) error {
	last = cmp.Or(p.tc.Unreachable(), last)
	if last != nil {
		err = fmt.Errorf("%w; last attempt: %w", err, last)
	}
	if _, namesQuota := errors.AsType[*transport.ThrottleError](last); namesQuota {
		return err
	}
	if throttled := p.preview.Throttled(c.destinations); throttled != nil {
		return fmt.Errorf("%w; %w", err, throttled)
	}
	return err
}
