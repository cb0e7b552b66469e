package txnsession

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/transport"
)

// checkBeforeEnd finds out whether an EndTxn could hit another transaction than t, or
// whether t has ended already. It returns nil if the EndTxn may be sent.
func (s *Session) checkBeforeEnd(ctx context.Context, t *transaction, commit bool) *reply {
	if s.kind.Resumed {
		if r := s.checkResumed(ctx, t); r != nil {
			return r
		}
	}
	if commit {
		return nil
	}
	return s.checkAbort(ctx, t)
}

// checkResumed finds out which rules apply to a resumed session, and whether they let its
// EndTxn name one transaction.
func (s *Session) checkResumed(ctx context.Context, t *transaction) *reply {
	s.mu.Lock()
	checked := t.checked
	s.mu.Unlock()
	if checked {
		return nil
	}
	cluster, err := s.tc.TransactionVersion(ctx, s.id, false)
	if err != nil {
		return &reply{err: err}
	}
	version := t.ranUnder(cluster)
	switch {
	case version >= 2 && cluster < 2:
		return &reply{err: fmt.Errorf("%w: the transaction ran under version %d, the cluster now has %d", ErrTransactionVersion, version, cluster)}
	case version < 2 && t.stored.StartMillis != 0:
		return s.checkStart(ctx, t) // again before each attempt: it may be another one by then
	case version < 2 && !s.cfg.resumeOldRules:
		return &reply{err: fmt.Errorf("%w: below 2 every transaction has the same epoch, so a later one could be ended instead; resume from a PreparedTxn, or use AllowResumeOldRules", ErrTransactionVersion)}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	t.checked = version >= 2
	return nil
}

// checkAbort looks, before a prepared transaction is aborted, whether another process has
// committed it by an EndTxn of the old rules. That leaves the epoch as it was, so the
// coordinator would take the abort for one of a transaction without work, and answer that
// it is done.
func (s *Session) checkAbort(ctx context.Context, t *transaction) *reply {
	s.mu.Lock()
	check := t.prepared && t.newRules()
	s.mu.Unlock()
	if !check {
		return nil
	}
	found, err := s.inquire(ctx, t)
	switch {
	case err != nil:
		return &reply{err: err}
	case found.Verdict == Committed:
		return &reply{answer: answerNotNeeded, found: found}
	}
	return nil
}

// checkStart compares the transaction that is open under the id with the one that was
// prepared, by their start times.
func (s *Session) checkStart(ctx context.Context, t *transaction) *reply {
	before := s.viewOf(t)
	var st txnState
	// Any node is believed that it is open: one that was replaced cannot end it.
	for _, confirmed := range []bool{false, true} {
		node := transport.TxnCoordinator(s.id)
		if confirmed {
			node = transport.ConfirmedTxnCoordinator(s.id)
		}
		res := s.lane.Do(ctx, describeCall(node, s.id))
		var err error
		st, err = readDescribed(res, s.id)
		switch forgotten := errors.Is(err, kerr.TransactionalIDNotFound); {
		case forgotten && confirmed:
			r := s.readEnd(ctx, t, res)
			return &r
		case forgotten:
			continue
		case err != nil:
			return &reply{err: err}
		}
		same, err := s.isOpen(ctx, t, st)
		if err != nil {
			return &reply{err: err}
		}
		if same {
			s.noteRegistered(t, res)
			return nil
		}
	}
	if st.State == "Ongoing" {
		st.State = "" // it says nothing about the prepared one
	}
	found := finding{Outcome: before.outcome(st)}
	if found.Verdict == Unknown {
		if marked, err := s.findMarker(ctx, t); err == nil {
			found.Outcome = marked
		}
	}
	r := &reply{answer: answerNotNeeded, found: found}
	switch found.Verdict {
	case Aborted:
		r.err = errors.New("the transaction had already been aborted")
	case Committed:
	default:
		// It is not open any more, so it has an outcome; nobody can tell which.
		r.err = fmt.Errorf("%w: the open transaction of this id is not the prepared one", ErrTransactionVersion)
	}
	return r
}

// isOpen reports whether st shows the prepared transaction, and shows it open. Two
// transactions can have started in the same millisecond: the partitions tell them apart,
// and the leader of the witness's knows the first offset of the one that is open. Where
// that cannot be asked (no witness, no right to see the topic or to read it, an old
// broker) the start time has to do.
func (s *Session) isOpen(ctx context.Context, t *transaction, st txnState) (bool, error) {
	w := s.viewOf(t).witness
	switch {
	case st.State != "Ongoing" || (identity{st.ProducerID, st.ProducerEpoch}) != t.ident || st.StartTimestamp != t.stored.StartMillis:
		return false, nil
	case w.Topic == "":
		return true, nil
	}
	info, err := s.tc.Topic(ctx, w.Topic)
	if err != nil {
		return false, err
	}
	visible := info.Err == nil && int(w.Partition) < len(info.Partitions) && w.Partition >= 0
	if !visible {
		return true, nil // the topic is gone, or the coordinator's answer leaves it out
	}
	if !hasPartition(st, w) {
		return false, nil
	}
	start, res := s.tc.OpenTransactionStart(ctx, info.Partitions[w.Partition].Leader, w.Topic, w.Partition, t.ident.id)
	switch res.Class {
	case transport.ClassNone:
	case transport.ClassDenied, transport.ClassUnsupported:
		return true, nil
	default:
		s.tc.RefreshTopics(w.Topic)
		return false, res.Err
	}
	return start >= 0 && start <= w.Offset, nil
}

func hasPartition(st txnState, w Witness) bool {
	for _, topic := range st.Topics {
		if topic.Topic == w.Topic && slices.Contains(topic.Partitions, w.Partition) {
			return true
		}
	}
	return false
}
