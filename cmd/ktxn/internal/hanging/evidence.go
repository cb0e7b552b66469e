package hanging

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// With transaction version 2 (TV2), the transaction with epoch e is the one that ends with e+1. Before
// it, an epoch spans many transactions, and nothing that a broker reports tells which one is open.
//
// Older clients use the older protocol on any cluster. For them, a commit at e+1 is a later producer's,
// which a complete search reveals by its markers. An abort at e+1 is the timeout or fencing of the last
// transaction with epoch e, which leaves the same traces as a TV2 abort. So an abort is never proven.

// clockSlack is how long a record's timestamp may precede the start of its transaction: a record is
// stamped before it is sent, and by another clock.
const clockSlack = 5 * time.Second

// findEvidence sets the outcome and evidence of the findings that need a marker.
func (s *scan) findEvidence(ctx context.Context) {
	lost := slices.DeleteFunc(slices.Clone(s.Findings), func(f *Finding) bool { return !f.NeedsMarker() })
	if len(lost) == 0 || s.SearchFor == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, s.SearchFor)
	defer cancel()
	search := &search{Cluster: s.Cluster, lost: lost}
	for _, f := range lost {
		switch {
		case f.first == nil:
			f.Evidence = fmt.Sprintf("its first record is unreadable: %v", f.firstErr)
		case f.spansEpochs():
			f.Evidence = fmt.Sprintf("the marker will decide several transactions, with epochs %d to %d", f.first.ProducerEpoch, f.Epoch)
		case s.TransactionVersion < 2, f.first.FirstSequence > 0, f.SharesEpoch():
			f.Evidence = "before transaction version 2, an epoch does not identify a transaction"
		default:
			f.conclude(search.tracesOf(ctx, f))
		}
		if o := f.Owner; f.Outcome == "" && f.Likely == "" && o != nil && o.outcome() != "" {
			f.Evidence += fmt.Sprintf("; the ID's last transaction, which may be a later one, began at %s and was %s", Timestamp(o.Began), o.outcome().past())
			if int(o.Epoch) <= int(f.Epoch)+1 && !o.Began.After(f.Since().Add(clockSlack)) {
				f.Likely = o.outcome()
			}
		}
	}
}

// conclude sets the finding's Evidence, and its Outcome if the traces prove one, or Likely if they only suggest one.
func (f *Finding) conclude(t *traces) {
	if m := t.ending; m != nil && m.outcome == Commit { // only TV2 bumps the epoch to commit
		f.Outcome = Commit
		f.Evidence = "the same transaction has " + m.String()
		return
	}
	switch outcome, evidence := f.weigh(t); {
	case outcome == Abort:
		f.Likely = Abort
		f.Evidence = fmt.Sprintf("probably aborted, since %s; but with a client from before transaction version 2, that may be the next transaction's timeout", evidence)
	case outcome == Commit && t.incomplete != nil:
		f.Likely = Commit
		f.Evidence = fmt.Sprintf("probably committed, since %s; but the search that would rule out an older client's later transaction is incomplete: %v", evidence, t.incomplete)
	default:
		f.Outcome, f.Evidence = outcome, evidence
	}
}

// weigh returns the outcome that the coordinator or an abort marker indicates, if any, and the evidence.
func (f *Finding) weigh(t *traces) (outcome Outcome, evidence string) {
	o := f.Owner
	m := t.ending
	written := time.UnixMilli(f.first.MaxTimestamp).Add(clockSlack)
	hasNextEpoch := o != nil && o.outcome() != "" && int(o.Epoch) == int(f.Epoch)+1
	switch {
	case hasNextEpoch && !o.Began.After(written):
		outcome = o.outcome()
		evidence = fmt.Sprintf("the coordinator has %s the transaction with epoch %d", o.outcome().past(), f.Epoch)
	case m != nil && !m.recordTime.After(written):
		outcome = Abort
		evidence = "the same transaction has " + m.String()
	case m != nil:
		return "", "a transaction with the same epoch but later timestamps has " + m.String()
	case hasNextEpoch:
		return "", "the coordinator's epoch matches, but the first record's timestamp is older than its transaction"
	case t.incomplete != nil:
		return "", fmt.Sprintf("no coordinator has its outcome, and the search of other partitions is incomplete: %v", t.incomplete)
	default:
		return "", "no coordinator has its outcome, and no marker of it was found in another partition"
	}
	for _, other := range t.unbumped {
		if other.epoch != f.Epoch || other.outcome != outcome { // otherwise it may be a repair
			return "", fmt.Sprintf("the producer may not bump its epoch for each transaction: it has %s with the epoch of the records before it", other)
		}
	}
	if outcome == Commit && t.nextIsUsed { // an older client's, whose marker is missing too, or was deleted
		return "", evidence + ", but the producer has written records with the next epoch"
	}
	if m != nil && m.outcome != outcome {
		return "", fmt.Sprintf("%s, but there is %s", evidence, m)
	}
	return outcome, evidence
}
