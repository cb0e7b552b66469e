package main

import (
	"context"

	"github.com/ktxn/ktxn/txnsession"
)

// sessionPool is what txnsession.Pool has in every commit.
type sessionPool interface {
	Acquire(ctx context.Context) (*txnsession.Session, error)
	Release(s *txnsession.Session)
}

type doer interface {
	Do(ctx context.Context, fn func(context.Context, *txnsession.Session) error) error
}

// do calls Pool.Do, or takes the same steps if the commit of -against does not have it.
func do(ctx context.Context, pool sessionPool, fn func(context.Context, *txnsession.Session) error) error {
	if pool, ok := pool.(doer); ok {
		return pool.Do(ctx, fn)
	}
	s, err := pool.Acquire(ctx)
	if err != nil {
		return err
	}
	defer pool.Release(s)
	if err := s.Begin(ctx); err != nil {
		return err
	}
	if err := fn(ctx, s); err != nil {
		return err
	}
	return s.Commit(ctx)
}
