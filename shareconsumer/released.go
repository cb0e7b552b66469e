package shareconsumer

import (
	"errors"
	"fmt"

	"github.com/ktxn/ktxn/txnsession"
)

// A transaction cannot give up one of its records: under KIP-1289 the broker already has the acknowledgement, and
// nobody knows which output belongs to the record. So a release fails the commit. That prevents this sequence:
//
//  1. The application accepts a batch in the transaction, and then does the work.
//  2. The work fails for one record, which the application releases for a retry.
//  3. The transaction commits, and finishes that record without output.
//
// A release that is deferred inside the function of Pool.Do fails the commit too. It makes the same calls as a program
// whose whole batch has failed in step 2, so exempting it would lose that batch.
//
// The abort carries out the release only in a record's first delivery, which is never its last. Both extremes were
// rejected:
//
//   - If it always did, a program with such a deferred release would take each of its records to the delivery limit
//     within seconds.
//   - If it never did, a program that releases a record once, according to its DeliveryCount, would get the same
//     delivery again, and fail every commit.

var errReleased = errors.New("a record was released after it was acknowledged in the transaction, so a commit could finish it without output; " +
	"acknowledge only the records whose work has succeeded, and replace a deferred release that runs before the commit with Batch.Rewind")

// checkReleases returns an error if the application has released a record of the transaction. It must be the last
// step of the pre-commit check, because the others can wait.
func (st stager) checkReleases() error {
	pr := st.txns.proto
	pr.mu.Lock()
	defer pr.mu.Unlock()
	for _, r := range st.txns.staged[st.s] {
		if r.isReleased {
			p := r.from.partition
			return errPartition(p.topic, p.key.partition, fmt.Errorf("offset %d: %w", r.offset, errReleased))
		}
	}
	return nil
}

// isReleasedByAbort reports whether an abort gives the record back to the group, as the application has asked. mu is held.
func (r *lockedRecord) isReleasedByAbort() bool { return r.isReleased && r.deliveryCount == 1 }

// warnOfLateReleases warns of releases that came after the pre-commit check, and so could not prevent the commit of
// recs. mu is held.
func (t *transactions) warnOfLateReleases(recs []*lockedRecord, v txnsession.Verdict) {
	isUncommitted := v == txnsession.Aborted || v == txnsession.Nothing
	if isUncommitted {
		return
	}
	for _, r := range recs {
		if r.isReleased {
			t.proto.fates.warn(warnStaged, r)
			return
		}
	}
}
