package txnsession

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/shareack"
)

// transaction is one transaction of a session, from Begin or Resume until its outcome is
// decided. The session keeps the last one, for Outcome.
type transaction struct {
	s          *Session
	ident      identity
	began      time.Time
	ctx        context.Context // ends when the transaction ends or is being aborted: ErrState, or ErrClosed
	cancel     context.CancelCauseFunc
	gateClosed chan struct{}

	turn chan struct{} // held by takeTurn's caller; nil under the new rules

	// The session's mu guards what follows.

	version  int16       // transaction.version: which rules it runs under; -1: see ranUnder
	stage    stage       // who may still add work
	ending   ending      // which way it is being ended, or was
	verdict  Verdict     // Open until the outcome is decided
	evidence Evidence    // for the verdict
	stored   PreparedTxn // what Prepare has returned, or what the session was resumed from
	witness  Witness

	calls int           // how many callers and requests add work at this moment
	idle  chan struct{} // closed when calls falls to 0, if somebody waits for that
	parts []*Txn

	worked         bool                    // something was sent that the coordinator may have heard of
	registered     bool                    // the coordinator has heard of it, as an answer has shown
	registrar      int32                   // the node that answered so, below transaction.version 2; -1: none
	failed         bool                    // at some time it could only be aborted
	prepared       bool                    // another process may commit or abort it
	unanswered     bool                    // an EndTxn of this session got no answer
	unansweredWork bool                    // a request that adds work got no answer, and may still arrive
	seenOpen       bool                    // the coordinator had it open a moment before InitProducerId
	checked        bool                    // checkResumed need not look again
	owners         map[partition]ownership // nil once it has ended
	adding         *adding
	offsets        []*offsetsCall      // interrupted: Commit is refused until they are repeated
	groups         []string            // whose offsets are part of it
	consumed       map[string]bool     // topics of those offsets
	shareAcks      []*shareack.Request // interrupted, likewise
	staged         bool                // share acknowledgements are or may be part of it
}

// stage says who may still add work to a transaction.
type stage uint8

const (
	stageWorking  stage = iota // everybody
	stageAppFlush              // participants, and who has the context of a PhaseWork Flush: the gate is closed
	stageFlush                 // participants, by their Txn, and who repeats an interrupted call
	stageSealed                // nobody: everything is flushed, or dropped
	stageLastLook              // nobody, but a participant may still fail it (PhaseVerify)
	stageEnded                 // nobody: its outcome is decided, or can no longer be found out
)

// ending says which way a transaction is being ended.
type ending uint8

const (
	notEnding    ending = iota
	commitQueued        // the lane may write EndTxn(commit) at any moment
	committing          // EndTxn(commit) was written, or was not needed
	aborting            // EndTxn(abort) was written, or was not needed
)

// ownership is one partition in a transaction, of one topic at a time: one that
// was deleted and made again is another.
type ownership struct {
	by         *Txn
	id         [16]byte // of the topic; zero: it is known by its name alone
	registered bool
}

func (s *Session) newTransaction(id identity, version int16) *transaction {
	t := &transaction{
		s: s, ident: id, version: version, began: time.Now(),
		gateClosed: make(chan struct{}), registrar: -1, verdict: Open,
	}
	if !t.newRules() {
		t.turn = make(chan struct{}, 1)
	}
	t.ctx, t.cancel = context.WithCancelCause(context.Background())
	return t
}

func (t *transaction) newRules() bool { return t.version >= 2 }

// takeTurn waits for the turn to send AddPartitionsToTxn or AddOffsetsToTxn; the caller
// receives from t.turn after the answer. The coordinator refuses one that comes while it
// writes down another, and the back-off takes longer than that.
func (t *transaction) takeTurn(ctx context.Context) error {
	select {
	case t.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// closeGateLocked refuses callers' work from here on. It is idempotent; s.mu is held.
func (t *transaction) closeGateLocked() {
	if t.stage == stageWorking {
		t.stage = stageFlush
		close(t.gateClosed)
	}
}

// flushKey marks the context of a PhaseWork Flush with its transaction.
type flushKey struct{}

// acceptsLocked reports whether a caller with this context may add work. s.mu is held.
func (t *transaction) acceptsLocked(ctx context.Context) bool {
	return t.stage == stageWorking || t.stage == stageAppFlush && ctx.Value(flushKey{}) == t
}

// leave counts a caller's work out.
func (t *transaction) leave() {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	t.leaveLocked()
}

func (t *transaction) leaveLocked() {
	if t.calls--; t.calls == 0 && t.idle != nil {
		close(t.idle)
		t.idle = nil
	}
}

// idleLocked returns a channel that is closed once nobody adds work any more, or nil if
// nobody does. s.mu is held.
func (t *transaction) idleLocked() <-chan struct{} {
	if t.calls > 0 && t.idle == nil {
		t.idle = make(chan struct{})
	}
	return t.idle
}

// await waits for a channel of idleLocked.
func await(ctx context.Context, idle <-chan struct{}) error {
	if idle == nil {
		return nil
	}
	select {
	case <-idle:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// commitUnresolvedLocked reports whether a commit of t was written and nothing shows yet
// what became of it. s.mu is held.
func (t *transaction) commitUnresolvedLocked() bool {
	return t.ending == committing && t.stage != stageEnded
}

// witnessLocked returns the record of t after which its marker is looked for. s.mu is held.
func (t *transaction) witnessLocked() Witness {
	if t.witness.Topic != "" {
		return t.witness
	}
	return t.stored.Witness
}
