package calltest_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txnsession"
)

func TestCorrectHandOffs(t *testing.T) {
	runSeeds(t, correctSeeds, func(t *testing.T, seed uint64, seen *coverage) {
		t.Helper()
		seen.require(callPoolPrepare)
		store := newHandOffs(t, newDice(seed, seen))
		c := &checkpoints{program: newProgram(store.scene, time.Second), store: store}
		c.startWriter()
		for left := 3 + c.intN(6); left > 0 || len(c.due) > 0; left-- {
			c.checkpoint()
			c.meanwhile()
		}
		c.writer.exit()
		c.recoverLatest()
		c.checkOutput(topics...)
	})
}

// checkpoints is a correct program that prepares and saves a transaction for each checkpoint. After a restart, it
// commits what it has saved before it initializes, and writes again what it has not saved.
type checkpoints struct {
	*program
	store *handOffs

	writer  *process
	session *txnsession.Session // nil if the writer has a pool
	pool    *txnsession.Pool    // of one session

	count   int
	due     []*kgo.Record // of a transaction that was not saved
	current *batch        // the last one with records; nil if the ID may have been initialized since
	pending *batch        // the saved one that nobody has tried to commit, or nil
}

func (c *checkpoints) startWriter() {
	c.writer = c.start("writer")
	c.session = nil
	c.pool = nil
	c.current = nil
	if c.oneIn(3) {
		c.pool = c.writer.newPool(writerPrefix, 1)
	} else {
		c.session = c.newOwnSession(c.writer, writerID)
	}
}

// restart ends the writer with stop, recovers, and starts the next writer.
func (c *checkpoints) restart(stop func()) {
	c.writer.did("restart", nil)
	stop()
	testkit.Pause(2 * c.latency) // for its last request
	if c.store.canKeepPrepared && c.sometimes("recover with InitializeKeepPrepared", 2) {
		c.completeKept()
	} else {
		c.recoverLatest()
	}
	for c.sometimes("recover twice", 3) {
		c.recoverLatest()
	}
	c.startWriter()
}

// meanwhile is what may happen between two checkpoints.
func (c *checkpoints) meanwhile() {
	c.think()
	c.replay()
	for c.sometimes("restart between checkpoints", 4) {
		c.restart(pick(c.dice, c.writer.crash, c.writer.exit))
	}
}

func (c *checkpoints) checkpoint() {
	ctx := c.reuseOr(c.limit(context.Background()))
	switch {
	case c.pool == nil:
		c.checkpointIn(ctx, c.session)
	case c.oneIn(3):
		c.checkpointInPrepare(ctx)
	case c.oneIn(2):
		c.checkpointInDo(ctx)
	default:
		s, err := c.pool.Acquire(ctx)
		require.NoError(c, err)
		defer c.pool.Release(s)
		c.checkpointIn(ctx, s)
	}
}

func (c *checkpoints) checkpointInDo(ctx context.Context) {
	c.writer.succeeds("Do", c.do(ctx, c.pool, func(ctx context.Context, s *txnsession.Session) error {
		b, a := c.fill(ctx, s)
		c.save(b, s, c.prepare(ctx, s, a))
		return nil
	}))
	c.pending = nil
}

// checkpointInPrepare leaves the commit to another process, before or after a restart.
func (c *checkpoints) checkpointInPrepare(ctx context.Context) {
	var b *batch
	var a *attempt
	txn, err := c.prepareIn(ctx, c.pool, func(ctx context.Context, s *txnsession.Session) error {
		b, a = c.fill(ctx, s)
		return nil
	})
	require.NoError(c, err)
	c.writer.succeeds("producing", a.result())
	c.pending = b
	t := c.store.save(b, txn, identity{txn.ProducerID, txn.ProducerEpoch})
	if c.sometimes("restart before the commit", 3) {
		c.restart(pick(c.dice, c.writer.crash, c.writer.exit))
		return
	}
	c.recoverTicket(t)
	c.current = nil // the pool may initialize the ID once the transaction has ended
}

func (c *checkpoints) checkpointIn(ctx context.Context, s *txnsession.Session) {
	require.NoError(c, s.Begin(c.derive(ctx)))
	b, a := c.fill(ctx, s)
	if c.sometimes("give up before Prepare", 8) {
		c.giveUp(ctx, s, a)
		return
	}
	txn := c.prepare(ctx, s, a)
	if c.sometimes("give up after Prepare", 8) {
		c.giveUp(ctx, s, a)
		return
	}
	if t, isSaved := c.save(b, s, txn); isSaved {
		c.commit(ctx, s, t)
	} else {
		c.writer.succeeds("Commit", s.Commit(c.derive(ctx)))
	}
}

// fill writes the records that are due, and perhaps new ones.
func (c *checkpoints) fill(ctx context.Context, s *txnsession.Session) (*batch, *attempt) {
	a := c.newAttempt(append(c.newRecords(pick(c.dice, 0, 0, 1, 3), topics...), c.due...))
	b := &batch{name: fmt.Sprint("checkpoint ", c.count, " ", valuesOf(a.records)), values: valuesOf(a.records)}
	c.count++
	c.due = nil
	if !b.isEmpty() {
		c.current = b
	}
	a.write(ctx, s)
	c.writer.did("wrote "+b.name, nil)
	c.replay()
	return b, a
}

func (c *checkpoints) prepare(ctx context.Context, s *txnsession.Session, a *attempt) txnsession.PreparedTxn {
	txn, err := s.Prepare(c.derive(ctx))
	require.NoError(c, err)
	c.writer.succeeds("producing", a.result())
	return txn
}

func (c *checkpoints) save(b *batch, s *txnsession.Session, txn txnsession.PreparedTxn) (t ticket, isSaved bool) {
	if txn.Empty && c.sometimes("save no idle checkpoint", 1) {
		return ticket{}, false
	}
	_, accessors := observe(s)
	c.pending = b
	return c.store.save(b, txn, accessors), true
}

// giveUp leaves the records of a transaction that was not saved to the next checkpoint.
func (c *checkpoints) giveUp(ctx context.Context, s *txnsession.Session, a *attempt) {
	if c.oneIn(2) {
		c.due = copiesOf(a.records)
		c.restart(c.writer.crash)
		return
	}
	c.writer.succeeds("Abort", s.Abort(c.derive(ctx)))
	c.due = a.forRetry()
}

// commit ends a saved transaction in the writer, in another process, or in both.
func (c *checkpoints) commit(ctx context.Context, s *txnsession.Session, t ticket) {
	switch {
	case c.sometimes("restart before the commit", 3):
		c.restart(c.writer.crash)
	case c.pool == nil && c.sometimes("exit before the commit", 5):
		c.restart(c.writer.exit)
	case c.pool != nil && c.sometimes("leave the commit to a committer", 1):
		c.recoverTicket(t)
		c.current = nil // the pool may initialize the ID when it gets the session back
	case c.store.identifies(t) && c.sometimes("commit in two processes concurrently", 3):
		var committing sync.WaitGroup
		committing.Go(func() { c.commitInWriter(ctx, s, t) })
		c.recoverTicket(t)
		committing.Wait()
	case c.sometimes("commit in another process first", 2):
		c.recoverTicket(t)
		c.commitInWriter(ctx, s, t)
	default:
		c.commitInWriter(ctx, s, t)
	}
	c.pending = nil
}

func (c *checkpoints) commitInWriter(ctx context.Context, s *txnsession.Session, t ticket) {
	if c.sometimes("Complete in the writer's session", 2) {
		c.writer.succeeds("Complete of "+t.String(), completeSaved(c.derive(ctx), s, t))
	} else {
		c.writer.succeeds("Commit of "+t.String(), s.Commit(c.derive(ctx)))
	}
}
