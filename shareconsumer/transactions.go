package shareconsumer

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/txnsession"
)

// transactions holds the records that are acknowledged in open transactions, and decides what becomes of
// them when a transaction ends.
type transactions struct {
	proto         *protocol
	claims        *claims // nil without a claim log; set before the first Poll
	beforeStaging func()  // lets tests interleave a call with AcknowledgeTransactionally

	// Guarded by protocol.mu.
	staged         map[*txnsession.Session][]*lockedRecord // the records in each session's transaction
	renewing       map[*txnsession.Session]time.Time       // for each session whose staged records AutoRenew covers, since when its timeout counts
	lastStamp      uint32                                  // the stamp of the last call of checkAndStamp
	commitsKnownAt time.Time                               // when the brokers are assumed to have the markers of all commits so far

	// A log that can be read may still reject claims, so a successful read must not end a write's fault.
	readFault  fault // of checking, reading and validating
	writeFault fault // of staging records, and of writing their claim or a note
}

func (t *transactions) init(pr *protocol) {
	t.proto = pr
	t.staged = make(map[*txnsession.Session][]*lockedRecord)
	t.renewing = make(map[*txnsession.Session]time.Time)
	if pr.cfg.claimLog != "" {
		t.claims = newClaims(t)
	}
}

// The protocol calls the methods below and no others: first those for Poll, then those for a fetch
// response, those for marks, those for renewals, and last those for closing.

// prepare returns nil once Poll may fetch. It checks the claim log or, without one, that no member of
// the group in this process uses one.
func (t *transactions) prepare(ctx context.Context) error {
	if t.claims == nil {
		err := t.checkSiblings(ctx)
		t.noteResult(&t.readFault, err)
		return err
	}
	return t.claims.prepare(ctx)
}

// takeSkipped returns the committed records that were skipped since the last call. mu is held.
func (t *transactions) takeSkipped() []Range {
	if t.claims == nil {
		return nil
	}
	skipped := t.claims.skipped
	t.claims.skipped = nil
	return skipped
}

// hasInDoubt reports whether any records are waiting for the claim log. mu is held.
func (t *transactions) hasInDoubt() bool { return t.claims != nil && len(t.claims.inDoubt) > 0 }

// hasNewInDoubt reports whether fetched records are in doubt that have not been looked up in the claim
// log yet. mu is held.
func (t *transactions) hasNewInDoubt() bool { return t.claims != nil && t.claims.hasNewInDoubt }

// checkClaimLog returns why Poll keeps waiting for the claim log, or nil. It is for a loop's health checks. mu is held.
func (t *transactions) checkClaimLog() error {
	if t.claims == nil {
		return nil
	}
	if err := t.claims.checkReason(); err != nil {
		return err
	}
	return t.claims.awaitedClaim()
}

// hasFound reports whether the finder has records for a dead-letter topic. Poll then returns even without
// records, so that the source can take them. mu is held.
func (t *transactions) hasFound() bool { return t.claims != nil && len(t.claims.finder.letters) > 0 }

// takeRecovered returns up to limit records that the group has dropped. mu is held.
func (t *transactions) takeRecovered(limit int) []*Record {
	if t.claims == nil {
		return nil
	}
	return t.claims.finder.recovery.take(limit)
}

// losesDropped reports whether a record is lost if the group drops it.
func (t *transactions) losesDropped() bool { return t.claims == nil }

// acquired takes what a fetch has acquired from a partition, for the claim log's notes. mu is held.
func (t *transactions) acquired(p *sharePartition, got *decodedPartition) {
	if t.claims != nil {
		t.claims.notes.sawGaps(p.logKey(), got.gaps)
		t.claims.notes.sawRedelivered(p.logKey(), got.redeliveredBelow)
	}
}

// stagesAtLeaders reports whether a transaction's acknowledgements go to the partitions' leaders, as in KIP-1289.
func (t *transactions) stagesAtLeaders() bool { return t.claims == nil }

// markRedelivered flags the staged records of a partition that a fetch has acquired again. mu is held.
func (t *transactions) markRedelivered(key partitionKey, isRedelivered func(*lockedRecord) bool) {
	for _, staged := range t.staged { // also those of an earlier leader or session
		for _, r := range staged {
			if !r.redelivered && r.from.partition.key == key {
				r.redelivered = isRedelivered(r)
			}
		}
	}
}

// withholdInDoubt takes the fetched records that a transaction may already have committed, and sets
// their claim to claimInDoubt. The caller buffers the others. mu is held.
func (t *transactions) withholdInDoubt(acq *acquisition) {
	if t.claims != nil && !t.proto.isLeaving() {
		t.claims.withholdInDoubt(acq)
	}
}

// marked takes a record that has just got its mark. With a claim log, the mark may have to wait for a note. mu is held.
func (t *transactions) marked(r *lockedRecord) {
	if t.claims != nil {
		t.claims.notes.marked(r)
	}
}

// writeNote starts to write the note that marks are waiting for, unless one is being written. mu is held.
func (t *transactions) writeNote() { t.claims.notes.startWriting() }

// finishByNote leaves the result of marks that cannot be sent to the note that they await. mu is held.
func (t *transactions) finishByNote(recs []*lockedRecord) {
	for _, r := range recs {
		r.isUnsendable = true
	}
	t.writeNote()
}

// isWritingNote reports whether marks will get their note without another call of writeNote. mu is held.
func (t *transactions) isWritingNote() bool { return t.claims != nil && t.claims.notes.isWriting }

// isRenewing reports whether AutoRenew covers the records that s has staged. mu is held.
func (t *transactions) isRenewing(s *txnsession.Session) bool { return !t.renewing[s].IsZero() }

// stopDoomedRenewals stops renewing the records of transactions that can no longer commit. It must be
// called before the automatic renewals are queued. mu is held, but may be released meanwhile.
func (t *transactions) stopDoomedRenewals(now time.Time) {
	for _, s := range t.dueForRenewal(now) {
		t.stopIfDoomed(s)
	}
}

// needSession reports whether records of a share session are staged, or were committed so recently that
// its broker may not have the marker. mu is held.
func (t *transactions) needSession(s *shareSession) bool {
	if t.proto.now().Before(s.commitsKnownAt) {
		return true
	}
	for _, recs := range t.staged {
		for _, r := range recs {
			if r.from.session == s {
				return true
			}
		}
	}
	return false
}

// needConnections reports whether needSession holds for any share session. mu is held.
func (t *transactions) needConnections() bool {
	return len(t.staged) > 0 || t.proto.now().Before(t.commitsKnownAt)
}

// closeWhenSettled closes the connections of a consumer that has left the group, once no
// transaction holds its records and the brokers have the markers of the last commit. mu is
// held.
func (t *transactions) closeWhenSettled() {
	if t.proto.phase == phaseLeft && len(t.staged) == 0 {
		time.AfterFunc(t.commitsKnownAt.Sub(t.proto.now()), t.proto.closeLane)
	}
}

// dropWithheld discards the in-doubt records, which Close releases, and those that the finder has found. mu is held.
func (t *transactions) dropWithheld() {
	if t.claims != nil {
		t.claims.dropAll()
		t.claims.finder.recovery.dropAll()
	}
}

// close closes the claim log, after the consumer's goroutines have exited.
func (t *transactions) close(ctx context.Context) {
	if t.claims != nil {
		t.claims.close(ctx)
	}
}
