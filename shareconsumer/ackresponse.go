package shareconsumer

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

var errOmitted = errors.New("the broker's response does not include the partition")

// handleAckResponse handles the response to a partition's acknowledgements in f. lock is the
// duration of renewed locks.
func (pr *protocol) handleAckResponse(f *flight, p *sharePartition, code int16, message *string, lock time.Duration) {
	acks := f.acks[p]
	delete(f.acks, p)
	if len(acks) == 0 {
		return
	}
	if code == 0 {
		p.resendFailures = 0
		for _, a := range acks {
			if a.isRenewal() {
				a.recs[0].from.lockDuration = lock // the group's setting may have changed
				pr.finishRenewal(p, a, f.locksFrom.Add(lock), nil)
			} else {
				pr.finishAck(p, a, nil)
			}
		}
		return
	}
	err := transport.DeniedTopic(codeError(code, message), kmsg.ACLOperationRead, p.topic)
	invalid := code == kerr.InvalidRecordState.Code
	isSingleRenewal := len(acks) == 1 && acks[0].isRenewal()
	switch {
	case forbidsRenewal(err):
		err = fmt.Errorf("%w: %w", errRenewForbidden, err)
		pr.recordNoRenewals(err)
		pr.failRenewals(p, acks, err)
	case invalid && acks[0].mayAwaitMarker():
		pr.resendLater(p, acks, err)
	case invalid && isSingleRenewal && !allRenewable(acks[0].recs):
		// Some of the records were acknowledged after the renewal was sent. takeAcks omits them
		// from the retry.
		p.resendFirst(acks)
	case invalid && len(acks) > 1:
		pr.splitRejected(p, acks, err)
	case transport.Classify(keyShareAcknowledge, code) == transport.ClassRetriable:
		pr.resendLater(p, acks, err)
	default:
		pr.failAcks(p, acks, err)
	}
}

func allRenewable(recs []*lockedRecord) bool {
	return !slices.ContainsFunc(recs, func(r *lockedRecord) bool { return !r.isRenewable() })
}

// splitRejected isolates the acknowledgement that caused a rejection. A leader rejects all of
// a partition's acknowledgements in a request if one is for a record that this member does
// not hold. Those with expired locks fail and the rest are resent. If no lock has expired,
// the two halves are resent separately.
func (pr *protocol) splitRejected(p *sharePartition, acks []ackRange, err error) {
	now := pr.now()
	late, others := split(acks, func(a ackRange) bool { return len(a.recs) > 0 && now.After(a.recs[0].deadline) })
	pr.failAcks(p, late, err)
	switch {
	case len(late) == 0:
		half := len(others) / 2
		p.resendFirst(others[:half:half], others[half:])
	case len(others) > 0:
		p.resendFirst(others)
	}
}

// resendFirst queues groups of acknowledgements for retry, ahead of those that are already queued.
func (p *sharePartition) resendFirst(rejected ...[]ackRange) {
	p.resend = slices.Insert(p.resend, 0, rejected...)
}

// markerDelay is how long a broker may take to learn that a transaction has ended: the
// coordinator responds to EndTxn before it writes the markers.
const markerDelay = 5 * time.Second

// mayAwaitMarker reports whether the leader may still hold the records for an aborted transaction. It then rejects
// their acknowledgements until it receives the marker. With a claim log, the leader knows of no transaction.
func (a ackRange) mayAwaitMarker() bool {
	if len(a.recs) == 0 {
		return false
	}
	r := a.recs[0]
	pr := r.from.proto
	wasJustReturned := !r.returnedAt.IsZero() && pr.now().Sub(r.returnedAt) < markerDelay
	return wasJustReturned && pr.txns.stagesAtLeaders()
}

// resendLater queues acknowledgements for retry after a backoff if their locks are still
// valid, and fails the rest.
func (pr *protocol) resendLater(p *sharePartition, acks []ackRange, err error) {
	now := pr.now()
	again, failed := split(acks, func(a ackRange) bool {
		return len(a.recs) > 0 && a.recs[0].deadline.After(now) && !pr.isLeaving()
	})
	pr.failAcks(p, failed, err)
	if len(again) > 0 {
		p.resendFirst(again)
		p.resendFailures++
		p.resendAt = now.Add(backoff.After(p.resendFailures))
	}
}

// resendAcks calls resendLater for every acknowledgement in the request that has no result yet.
func (f *flight) resendAcks(err error) {
	for p, acks := range f.acks {
		f.n.proto.resendLater(p, acks, err)
	}
}

// failAcks fails every acknowledgement in the request that has no result yet.
func (f *flight) failAcks(err error) {
	for p, acks := range f.acks {
		f.n.proto.failAcks(p, acks, err)
	}
}

// failAcks completes a partition's acknowledgements and renewals with the result err. mu is held.
func (pr *protocol) failAcks(p *sharePartition, acks []ackRange, err error) {
	for _, a := range acks {
		if a.isRenewal() {
			pr.finishRenewal(p, a, time.Time{}, err)
		} else {
			pr.finishAck(p, a, err)
		}
	}
}

// codeError returns the error for a response's code, with the broker's message if there is one.
func codeError(code int16, message *string) error {
	err := kerr.ErrorForCode(code)
	if err != nil && message != nil && *message != "" {
		return &brokerError{err, *message}
	}
	return err
}

// brokerError is an error code together with the broker's error message.
type brokerError struct {
	err     error
	message string
}

func (e *brokerError) Error() string { return e.err.Error() + ": " + e.message }
func (e *brokerError) Unwrap() error { return e.err }
