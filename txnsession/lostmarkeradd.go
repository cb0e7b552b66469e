package txnsession

import (
	"context"

	"github.com/ktxn/ktxn/internal/transport"
)

// add sends AddPartitionsToTxn or AddOffsetsToTxn for keys. offsets are those for a group. The
// caller holds t's turn.
//
// Before TV2 this is a transaction's first request, so its failure may be the first sign of an
// outage. The keys are therefore admitted again before a retry: once they are added, t's marker
// would replace a lost one.
func (t *transaction) add(ctx context.Context, call transport.Call, offsets offsetSet, keys ...partition) transport.Result {
	admit := func(ctx context.Context, retry bool) error {
		for _, key := range keys {
			if err := t.admit(ctx, key, offsets, retry); err != nil {
				return err
			}
		}
		return nil
	}
	stopped := admit(ctx, false) // they may have been withdrawn while they waited for the turn
	if stopped != nil {
		return failedCheck(ctx, transport.Result{}, stopped)
	}
	call.WriteOnce = true
	call.BeforeRetry = func(ctx context.Context, r transport.Result) bool {
		if transport.IsDisruption(r.Err) {
			t.withdrawIfNotOpen(ctx)
			stopped = admit(ctx, true)
		}
		return stopped == nil
	}
	res := t.s.lane.Do(ctx, call)
	if stopped != nil {
		res.Resp = nil // its error codes are not the cause
		return failedCheck(ctx, res, stopped)
	}
	return res
}

// withdrawIfNotOpen undoes the admission of all partitions and groups if the coordinator has no
// open transaction. A check would otherwise assume that t includes them, and that only t's commit
// can supply a lost marker. The caller holds t's turn, so nothing is added meanwhile.
func (t *transaction) withdrawIfNotOpen(ctx context.Context) {
	s, l := t.s, t.ledger
	s.mu.Lock()
	registered := t.registered
	s.mu.Unlock()
	if l == nil || registered || !l.expectsAny() || !s.tc.Repairs(ctx, s.id) {
		return
	}
	if st, found := l.describePatiently(ctx, new(silence)); !found || st.State == "Ongoing" {
		return
	}
	if l.take(ctx) != nil { // a running check has its own copy of the entries
		return
	}
	defer l.release()
	l.mu.Lock()
	defer l.mu.Unlock()
	for key := range t.touches {
		for range l.decidedWithLocked(key) {
			l.setTouchedLocked(key, false)
			delete(t.touches, key)
		}
	}
	t.heals = false
}

func (l *ledger) expectsAny() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.markers) > 0
}
