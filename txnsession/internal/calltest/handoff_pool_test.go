package calltest_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txnsession"
)

// transactInPrepare leaves the commit to another process. The writer's next transaction waits for that, or the timeout.
func (w *writer) transactInPrepare(b *batch) error {
	h := w.h
	ctx, cancel := context.WithCancel(w.ctx())
	defer cancel()
	txn, err := h.prepareIn(ctx, w.pool, func(ctx context.Context, s *txnsession.Session) error {
		if err := w.fill(ctx, s, b); err != nil {
			return err
		}
		switch {
		case h.sometimes("fail in Pool.Prepare", 4):
			return errRollback
		case h.sometimes("cancel Pool.Prepare", 4):
			cancel()
		}
		return nil
	})
	b.isPrepared = w.did(fmt.Sprint("Pool.Prepare of ", b.name, " with ", len(b.values), " records"), err)
	switch {
	case !w.survives():
		return errDied
	case errors.Is(err, errRollback), errors.Is(err, context.Canceled):
		w.checkNothingIsOpen(b)
		return nil
	case err != nil:
		return err
	}
	t := h.save(b, txn, identity{txn.ProducerID, txn.ProducerEpoch})
	h.meanwhile()
	h.recoverTicket(t)
	return nil
}

// checkNothingIsOpen follows a failed Pool.Prepare. Without an abort, its records would block consumers until the timeout.
func (w *writer) checkNothingIsOpen(b *batch) {
	h := w.h
	testkit.Pause(time.Second) // for an abort in the background
	if !h.seen.note("Pool.Prepare had to abort", w == h.writer && !w.isDead() && !b.isEmpty()) {
		return
	}
	p := h.newProcess("observer")
	defer p.kill()
	leftovers, err := h.newCommitter(p).Leftovers(p.ctx(), writerPrefix)
	require.NoError(h, err)
	if len(leftovers) > 0 {
		h.Errorf("left open: %v, after Pool.Prepare of %s has failed", leftovers, b.name)
	}
}
