package calltest_test

import (
	"context"

	"github.com/stretchr/testify/assert"

	"github.com/ktxn/ktxn/txnsession"
)

// body is the work of a transaction.
type body = func(context.Context, *txnsession.Session) error

// transactor runs a body in a transaction, as Pool.Do does. It commits unless the body fails or panics.
type transactor func(context.Context, body) error

// inSession uses a session that no other goroutine has.
func (p *program) inSession(s *txnsession.Session) transactor {
	return func(ctx context.Context, work body) error {
		err := catch(func() error { return p.beginAndCommit(ctx, s, work) })
		if err != nil {
			assert.NoError(p, s.Abort(p.detach(ctx)), "Abort after %v", err)
		}
		return err
	}
}

// inPool chooses between Do, Prepare and Acquire for each transaction.
func (p *program) inPool(pool *txnsession.Pool) transactor {
	return func(ctx context.Context, work body) error {
		defer p.checkPoolRuns(pool)
		if p.committer != nil && p.sometimes("hand off with Pool.Prepare", 3) {
			return p.prepareAndCommit(ctx, pool, work)
		}
		if !p.sometimes("Acquire", 2) {
			return p.do(ctx, pool, work)
		}
		s, err := pool.Acquire(ctx)
		if err != nil {
			return err
		}
		defer pool.Release(s)
		if !p.awaitsAborts && p.sometimes("leave the abort to Release", 2) {
			return p.beginAndCommit(ctx, s, work)
		}
		return p.inSession(s)(ctx, work)
	}
}

func (p *program) do(given context.Context, pool *txnsession.Pool, work body) error {
	return pool.Do(given, func(ctx context.Context, s *txnsession.Session) error {
		if p.sometimes("keep the context that Do was given", 2) {
			ctx = given
		}
		if err := work(ctx, s); err != nil {
			return err
		}
		if p.sometimes("Commit in Do", 4) {
			return s.Commit(p.derive(ctx))
		}
		return nil
	})
}

// prepareAndCommit waits until the program's committer has committed the transaction.
func (p *program) prepareAndCommit(ctx context.Context, pool *txnsession.Pool, work body) error {
	txn, err := p.prepareIn(ctx, pool, work)
	if err != nil {
		return err
	}
	p.think()
	return commitPrepared(p.derive(ctx), p.committer.client, txn)
}

func (p *program) beginAndCommit(ctx context.Context, s *txnsession.Session, work body) error {
	if err := s.Begin(p.derive(ctx)); err != nil {
		return err
	}
	if err := work(ctx, s); err != nil {
		return err
	}
	return s.Commit(p.derive(ctx))
}
