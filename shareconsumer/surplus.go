package shareconsumer

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/query"
)

// A member locks thousands of quick records. If one of them turns out slow, the rest would wait while other members are
// idle. So records that have waited far longer than expected go back to the group. That increments their delivery count,
// and therefore happens only in their first delivery. The scheduler does the same for a loop or sink: see its surplus.go.

const (
	// leastDeliveryLimit is the lowest delivery limit that leaves two more deliveries after the one that follows a release.
	// A loop would run and commit each record alone in either of the last two.
	leastDeliveryLimit = 4
	// helpersTimeout limits the queries of hasHelpers.
	helpersTimeout = 2 * time.Second
)

// hasHelpers reports whether another member could take released records, and the delivery limit allows that. It reports
// false if it cannot tell. mu is not held.
func (pr *protocol) hasHelpers(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, helpersTimeout)
	defer cancel()
	members, err := query.ShareGroupMembers(ctx, pr.tc, pr.group)
	if err != nil {
		return false
	}
	held := pr.heldPartitions()
	isShared := false
	for _, m := range members {
		if m.MemberID == pr.memberID {
			continue
		}
		for _, t := range m.Assignment.TopicPartitions {
			for _, index := range t.Partitions {
				isShared = isShared || held[partitionKey{t.TopicID, index}]
			}
		}
	}
	if !isShared {
		return false
	}
	limit, responded := pr.settings.DeliveryLimit(ctx)
	return responded && limit >= leastDeliveryLimit
}

// heldPartitions returns the partitions in which the member has locks. mu is not held.
func (pr *protocol) heldPartitions() map[partitionKey]bool {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	held := make(map[partitionKey]bool)
	for _, n := range pr.nodes {
		for acq := range n.session.acquisitions {
			held[acq.partition.key] = true
		}
	}
	return held
}

// expectPolls sets the time by which the application should have polled the records that are buffered now, which include
// those of acq. mu is held.
func (pr *protocol) expectPolls(acq *acquisition, now time.Time) {
	isLeftToRule := !pr.cfg.isSource && !pr.cfg.hasMaxRecords
	couldLockLess := len(acq.recs) > 1
	wasEmpty := pr.buffer.len() == 0
	switch {
	case isLeftToRule && couldLockLess:
		pr.surplusAt = now.Add(pr.patience())
	case wasEmpty:
		pr.surplusAt = time.Time{}
	}
}

// patience returns how long a buffered record may wait. It may be behind one fetch from each broker. mu is held.
func (pr *protocol) patience() time.Duration {
	return pr.pace.rule.Patience() * time.Duration(max(1, len(pr.nodes)))
}

// checkSurplus starts releaseSurplus if records have outstayed surplusAt. mu is held.
func (pr *protocol) checkSurplus(now time.Time) {
	if pr.surplusAt.IsZero() || now.Before(pr.surplusAt) {
		return
	}
	pr.surplusAt = time.Time{}
	if pr.buffer.has((*lockedRecord).isSurplus) && !pr.isClosing() {
		pr.work.Go(pr.releaseSurplus)
	}
}

// isSurplus reports whether a buffered record may be released for other members. mu is held.
func (r *lockedRecord) isSurplus() bool {
	return r.stage == buffered && r.isUntouched() && !r.wasPolled()
}

// releaseSurplus releases the buffered records that may go to other members. If there is none, it has the consumer
// check again later, since one may join. mu is not held.
func (pr *protocol) releaseSurplus() {
	hasHelpers := pr.hasHelpers(pr.closing)
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	hasFetchedSince := !pr.surplusAt.IsZero()
	switch {
	case hasFetchedSince || pr.isClosing():
		return
	case hasHelpers:
		pr.releaseBuffered((*lockedRecord).isSurplus)
	default:
		pr.surplusAt = pr.now().Add(pr.patience())
	}
	pr.sendPending()
}
