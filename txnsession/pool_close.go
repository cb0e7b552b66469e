package txnsession

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/ktxn/ktxn/internal/wait"
)

// Close closes all sessions as [Session.Close] does, including those that are
// acquired: it aborts their open transactions, and their calls fail with
// [ErrClosed]. To let transactions finish, wait for their callers first. Close
// does wait for the aborts and commits that Release has started. It is
// idempotent, and every call waits for the first to finish.
//
// ctx limits the wait as for Session.Close. An error means that a transaction may
// stay open until it times out. The pool is closed in any case.
func (p *Pool) Close(ctx context.Context) error {
	for _, s := range p.lentSessions() {
		s.warnIfCommitIsMissing(ctx)
	}
	ctx, cancel := wait.CloseContext(ctx)
	defer cancel()
	p.mu.Lock()
	first := !p.closeBegun
	announced := p.announced
	p.closeBegun = true
	p.mu.Unlock()
	if !first {
		if err := awaitClose(ctx, p.closed); err != nil {
			return &Error{Op: "close pool", State: StateClosed, Err: err}
		}
		return nil
	}
	defer close(p.closed)
	if announced {
		defer p.reportClose()
	}
	context.AfterFunc(ctx, p.stopEnding)
	p.stopLending()

	errs := make([]error, len(p.ids))
	var wg sync.WaitGroup
	for i, id := range p.ids {
		wg.Go(func() { errs[i] = p.closeID(ctx, id) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (p *Pool) lentSessions() []*Session {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Keys(p.lent))
}

// closeID closes the session of id after restore has returned. Otherwise Close could
// interrupt an abort that Release started, and readers would wait for the transaction
// timeout.
func (p *Pool) closeID(ctx context.Context, id *poolID) error {
	p.mu.Lock()
	s := id.session
	restored := id.restored
	p.mu.Unlock()
	if restored != nil {
		if cutShort := awaitClose(ctx, restored); cutShort != nil {
			err := s.closeWithin(ctx)
			_ = awaitClose(ctx, restored) // Closing the session interrupted the call that restore waited for.
			return cmp.Or(err, s.newError("close", 0, true, cutShort))
		}
	}
	err := s.closeWithin(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	return cmp.Or(err, id.err)
}
