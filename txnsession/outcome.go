package txnsession

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/statemachine"
)

// Verdict is how a transaction ended.
type Verdict uint8

// The verdicts.
const (
	Unknown   Verdict = iota // nothing that still exists shows the outcome
	Open                     // not ended yet
	Committed                // its records and offsets are visible
	Aborted                  // its records and offsets will never be visible
	Nothing                  // no data was ever written
)

// String returns the verdict's name, such as "committed".
func (v Verdict) String() string {
	if names := [...]string{"unknown", "open", "committed", "aborted", "nothing"}; int(v) < len(names) {
		return names[v]
	}
	return "invalid"
}

// Outcome is a verdict and the evidence for it.
type Outcome struct {
	Verdict  Verdict
	Evidence Evidence
}

// Evidence says what a verdict is based on.
type Evidence struct {
	// Source is "answer" (the coordinator answered an end), "describe"
	// (DescribeTransactions), "marker" (a transaction marker in a partition)
	// or "none".
	Source string
	// Topic, Partition and Offset are the position of the marker, or of the
	// witness that was looked for.
	Topic     string
	Partition int32
	Offset    int64
	// ProducerEpoch is the epoch in the answer or marker. A marker's epoch
	// may be later than the transaction's.
	ProducerEpoch int16
	// Text says the same in words.
	Text string
}

var errNoState = errors.New("the coordinator's answer does not include the transactional id")

// Outcome reports how the transaction that is open, or the last one, ended. It
// only reads, so a fenced session may call it too. First it asks the
// coordinator (DescribeTransactions). If the coordinator no longer knows,
// Outcome looks for the transaction's marker behind a witness, a record that
// the transaction wrote. Without a witness, or if its record is gone, the
// verdict is Unknown and the evidence says why; that is not an error.
//
// Legal in every state but StateInitializing. ctx limits the search. It needs
// DESCRIBE on the transactional id or READ on the witness's topic.
func (s *Session) Outcome(ctx context.Context) (Outcome, error) {
	const op = "outcome"
	s.mu.Lock()
	t := s.txn
	if !s.legalLocked(statemachine.CallOutcome) {
		defer s.mu.Unlock()
		return Outcome{}, s.stateErrorLocked(op)
	}
	if t == nil {
		s.mu.Unlock()
		return Outcome{Nothing, Evidence{Source: "none", Text: "the session has had no transaction"}}, nil
	}
	known := Outcome{t.verdict, t.evidence}
	switch {
	case t.stage == stageEnded && t.verdict != Unknown && t.verdict != Open:
		s.mu.Unlock()
		return known, nil
	case t.stage != stageEnded && !t.worked && s.kind.Resumed:
		s.mu.Unlock()
		return Outcome{Nothing, Evidence{Source: "none", ProducerEpoch: t.ident.epoch, Text: "nothing was written before it was prepared"}}, nil
	case t.stage != stageEnded && !t.worked:
		s.mu.Unlock()
		return Outcome{Open, Evidence{Source: "none", ProducerEpoch: t.ident.epoch, Text: "nothing was written yet"}}, nil
	}
	s.mu.Unlock()
	found, err := s.inquire(ctx, t)
	if err != nil {
		return Outcome{}, s.fail(op, 0, false, err)
	}
	return found.Outcome, nil
}

// finding is what could be found out about a transaction, and who has its id now.
type finding struct {
	Outcome
	owner owner
	now   identity // that the coordinator has for the transactional id
	blind bool     // the brokers cannot tell: they are older than Kafka 3.0
}

// inquire finds out how t has ended and who has its transactional id now: it asks the
// coordinator, then looks into the partitions. It fails only if ctx or the client ended the
// search.
func (s *Session) inquire(ctx context.Context, t *transaction) (finding, error) {
	var st txnState
	err := s.learnVersion(ctx, t)
	// Before the question: an answer from before t's first work is about the transaction
	// before, though that work may be known by the time the answer is read.
	registered := s.viewOf(t).registered
	claim := s.claimTo(t.ident)
	if err == nil {
		st, err = claim.ask(ctx, s)
	}
	found := finding{
		owner: claim.owner(st, err), now: identity{st.ProducerID, st.ProducerEpoch},
		blind: errors.Is(err, kerr.UnsupportedVersion),
	}
	view := s.viewOf(t) // Outcome may be asked beside the call that finds things out
	view.registered = registered
	switch {
	case err == nil:
		found.Outcome = view.outcome(st)
		if found.Verdict == Aborted {
			// Nobody has committed it. So an epoch that is one ahead is the coordinator's
			// doing, and not another owner's.
			claim.notCommitted = true
			found.owner = claim.owner(st, err)
		}
	case ctx.Err() != nil || !isKafkaErr(err):
		return found, err
	default:
		found.Outcome = Outcome{Unknown, Evidence{Source: "none", Text: err.Error()}}
	}
	// The epoch that a prepared transaction had is also the one that the end of the
	// transaction before it has left. A marker belongs to one of them only.
	vague := found.Verdict != Open && view.prepared && view.newRules && found.Evidence.ProducerEpoch == t.ident.epoch
	if found.Verdict != Unknown && !vague {
		return found, nil
	}
	marked, merr := s.findMarker(ctx, t)
	switch {
	case merr == nil:
		found.Outcome = marked
		switch {
		case view.newRules && t.ident.leadsTo(found.now):
			found.owner = ownerUs // the end alone has moved the epoch as far as that
		case !view.newRules && found.Verdict == Committed:
			claim.mayBeOpen, claim.notCommitted = false, false // and a commit has not moved it at all
			found.owner = claim.owner(st, err)
		case !view.newRules && !view.prepared:
			claim.notCommitted = true // no other process could abort it without moving the epoch
			found.owner = claim.owner(st, err)
		}
		return found, nil
	case ctx.Err() != nil:
		return found, merr
	case found.Verdict != Unknown && !errors.Is(merr, errNoMarker):
		return found, nil // nobody may look: the coordinator's answer has to do
	}
	found.Verdict, found.Evidence.Source = Unknown, "none"
	ev := &found.Evidence
	ev.Text += "; " + merr.Error()
	if w := view.witness; w.Topic != "" {
		ev.Topic, ev.Partition, ev.Offset = w.Topic, w.Partition, w.Offset
	}
	return found, nil
}

// learnVersion asks under which rules a resumed transaction ran, if it was made
// without them.
func (s *Session) learnVersion(ctx context.Context, t *transaction) error {
	s.mu.Lock()
	known := t.version >= 0
	s.mu.Unlock()
	if known {
		return nil
	}
	cluster, err := s.tc.TransactionVersion(ctx, s.id, false)
	if err == nil {
		t.ranUnder(cluster)
	}
	return err
}

// ranUnder returns the transaction.version that t ran under: the cluster's, unless t
// has one. It is set once, so that who has called this may read it without the lock.
func (t *transaction) ranUnder(cluster int16) int16 {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	if t.version < 0 {
		t.version = cluster
	}
	return t.version
}

func isKafkaErr(err error) bool {
	var ke *kerr.Error
	return errors.As(err, &ke) || errors.Is(err, errNoState)
}

// view is what a session knows of a transaction at one moment: a coordinator's answer is
// read with it.
type view struct {
	ident            identity
	newRules         bool
	prepared         bool
	registered       bool  // the coordinator had heard of it when it was asked
	commitUnanswered bool  // a commit of it was sent and has no answer
	startMillis      int64 // of a prepared one, if that is known
	witness          Witness
}

func (s *Session) viewOf(t *transaction) view {
	s.mu.Lock()
	defer s.mu.Unlock()
	return view{
		ident: t.ident, newRules: t.newRules(), prepared: t.prepared, registered: t.registered,
		commitUnanswered: t.unanswered && t.ending == committing,
		startMillis:      t.stored.StartMillis, witness: t.witnessLocked(),
	}
}

// outcome reads from a coordinator's answer how the transaction has ended. From
// transaction.version 2 on the end of a transaction moves the epoch by one, which names the
// transaction. Below, the epoch stays, and only the start time does.
func (v view) outcome(st txnState) Outcome {
	ev := Evidence{
		Source: "describe", ProducerEpoch: st.ProducerEpoch,
		Text: fmt.Sprintf("the coordinator reports %s for producer id %d, epoch %d", st.State, st.ProducerID, st.ProducerEpoch),
	}
	now := identity{st.ProducerID, st.ProducerEpoch}
	next, sameEpoch := v.ident.leadsTo(now), now == v.ident
	sameStart := v.startMillis != 0 && st.StartTimestamp == v.startMillis
	// Under the old rules an answer about this epoch is about this transaction if the
	// coordinator has heard of it and of no later one.
	ours := v.registered
	if v.prepared {
		ours = sameStart
	}
	// A prepared transaction may be ended by a client that keeps to the old rules (Flink's
	// committer does): that leaves the epoch as it is. If nothing of it ever reached the
	// coordinator, the state is that of the transaction before, and the verdict is about no
	// data at all.
	ended := sameEpoch && (v.newRules && v.prepared || !v.newRules && ours)
	// An abort at the next epoch is, under the old rules, the coordinator's own abort at the
	// timeout. Another owner that found the transaction open has moved the epoch twice. But
	// one that came after its commit has moved it once, and an abort of its own looks the
	// same.
	timedOut := next && (v.newRules || ours && (v.prepared || !v.commitUnanswered))
	commit := strings.HasSuffix(st.State, "Commit")
	abort := strings.HasSuffix(st.State, "Abort")
	switch {
	case st.State == "Ongoing" && sameEpoch && (v.newRules || v.startMillis == 0 || sameStart):
		return Outcome{Open, ev}
	case commit && (v.newRules && next || ended):
		return Outcome{Committed, ev}
	case abort && (ended || timedOut):
		return Outcome{Aborted, ev}
	case st.State == "Empty" && v.newRules && sameEpoch && v.prepared && v.witness.Topic == "":
		return Outcome{Nothing, ev}
	}
	ev.Source = "none"
	return Outcome{Unknown, ev}
}
