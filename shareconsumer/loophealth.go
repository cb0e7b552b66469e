package shareconsumer

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"
)

// checkFetching returns why the consumer cannot fetch, or nil. A loop calls it at each health check. hasPolled
// means that the consumer should be joining its group.
func (pr *protocol) checkFetching(hasPolled bool) error {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	if err := pr.txns.checkClaimLog(); err != nil {
		return err
	}
	// A leader's last error is current only while the consumer keeps trying.
	isJoining := pr.epoch == 0 && hasPolled
	if pr.pollsWaiting > 0 || isJoining {
		if err := pr.waitReason(); err != nil && !errors.Is(err, errNotAssigned) {
			return err
		}
	}
	return cmp.Or(pr.overdueResponse(), pr.stallError())
}

// awaitedClaim returns an error if a record has been in doubt since the last check. mu is held.
func (cl *claims) awaitedClaim() error {
	last := cl.oldestInDoubt
	cl.oldestInDoubt = nil
	if len(cl.inDoubt) > 0 {
		cl.oldestInDoubt = cl.inDoubt[0]
	}
	if last == nil || last != cl.oldestInDoubt {
		return nil
	}
	p := last.from.partition
	return errPartition(p.topic, p.key.partition, fmt.Errorf(
		"offset %d: %w: a transaction that claims it is still open, as after a member died, or the log cannot be read", last.offset, errInDoubt))
}

// assigned returns the assigned partitions whose leader is known, and whether the member is in its group.
func (pr *protocol) assigned() (_ []topicPartition, isJoined bool) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	assigned := make([]topicPartition, 0, len(pr.assignment))
	for key := range pr.assignment {
		if p := pr.partitions[key]; p != nil {
			assigned = append(assigned, p.name())
		}
	}
	return assigned, pr.epoch > 0
}

// acceptedBelow returns the offset after each partition's last record whose acceptance is yet to reach the
// broker. That waits for a fetch or for ackDelay, so the lag may still include the member's last commit.
// isPolling reports whether a poll is waiting for records.
func (pr *protocol) acceptedBelow() (_ map[topicPartition]int64, isPolling bool) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	below := make(map[topicPartition]int64)
	pr.eachAcquired(func(p topicPartition, r *lockedRecord) {
		if r.acked && r.status == kgo.AckAccept {
			below[p] = max(below[p], r.offset+1)
		}
	})
	return below, pr.pollsWaiting > 0
}

// heads returns each partition's first record that is locked and not acknowledged, even if Poll has yet to
// return it. The records are empty: asRead returns their contents.
func (pr *protocol) heads() map[topicPartition]*Record {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	heads := make(map[topicPartition]*Record)
	now := pr.now()
	pr.eachAcquired(func(p topicPartition, r *lockedRecord) {
		head, ok := heads[p]
		isLowest := !ok || r.offset < head.lock.offset
		if isLowest && r.isUnacked() && r.deadline.After(now) {
			heads[p] = new(r.forApplication(new(kgo.Record)))
		}
	})
	return heads
}

// eachAcquired calls fn for the records of all unfinished acquisitions. mu is held.
func (pr *protocol) eachAcquired(fn func(topicPartition, *lockedRecord)) {
	for _, n := range pr.nodes {
		for acq := range n.session.acquisitions {
			p := acq.partition.name()
			for i := range acq.recs {
				fn(p, &acq.recs[i])
			}
		}
	}
}
