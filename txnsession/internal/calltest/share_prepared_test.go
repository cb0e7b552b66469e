package calltest_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

const (
	preparedTimeout = 5 * lockDuration // of a transaction that is handed off
	abortDelay      = 11 * time.Second // a coordinator looks for timed-out transactions every 10 s
	commitMargin    = 5 * time.Second  // how long before the timeout a committer decides, at the latest
	settleDelay     = 10 * time.Second // for a consumer to read a verdict from the claim log, and to send its marks
)

var errTooLate = errors.New("the transaction could time out before a committer ends it")

// preparedClaim is a transaction with claims that a member prepares, and that it or the group's committer ends.
type preparedClaim struct {
	plan
	g          *shareGroup
	member     *member
	session    *txnsession.Session
	deliveries []*delivery
	txn        txnsession.PreparedTxn
	onCommit   func() // called if the verdict is Committed

	began    time.Time // no later than the start of the coordinator's timeout
	prepared time.Time

	ended   chan struct{} // closed once the fields below are set
	decided time.Time     // the transaction was certainly open until then
	learned time.Time     // when the call that ended it returned
	verdict txnsession.Verdict
}

func (c *preparedClaim) String() string { return fmt.Sprint(c.txn.TransactionalID, " (", c.plan, ")") }

// beginClaim begins a transaction for the orders. The caller must then call prepare and handOff, or rollBack.
func (m *member) beginClaim(p plan, ds []*delivery, onCommit func()) *preparedClaim {
	c := &preparedClaim{plan: p, g: m.g, member: m, deliveries: ds, onCommit: onCommit, ended: make(chan struct{})}
	isPoolTaken := slices.ContainsFunc(m.claims, func(c *preparedClaim) bool { return c.isPooled && !c.hasEnded() })
	c.isPooled = p.isPooled && !isPoolTaken
	if c.isPooled {
		c.session = m.acquirePooled()
	} else {
		c.session = m.takeSpare()
	}
	c.began = time.Now()
	m.succeeds("Begin", c.session.Begin(m.patiently()))
	return c
}

// acquirePooled returns the only session of the member's pool, so each use proves that the pool got its ID back.
func (m *member) acquirePooled() *txnsession.Session {
	if m.pool == nil {
		pool, err := txnsession.NewPool(m.client, m.name+" pooled", 1, txnsession.TransactionTimeout(preparedTimeout))
		require.NoError(m.g, err)
		m.closers = append(m.closers, pool.Close)
		require.NoError(m.g, pool.Initialize(m.patiently()))
		m.pool = pool
	}
	s, err := m.pool.Acquire(m.patiently())
	require.NoError(m.g, err)
	return s
}

// takeSpare returns the session of the last transaction if it is ready, and otherwise one with a new ID.
func (m *member) takeSpare() *txnsession.Session {
	if m.spare != nil && m.spare.State() == txnsession.StateReady {
		return m.spare
	}
	id := fmt.Sprint(m.name, " writer ", len(m.closers))
	s, err := txnsession.New(m.client, id, txnsession.TransactionTimeout(preparedTimeout))
	require.NoError(m.g, err)
	m.closers = append(m.closers, s.Close)
	require.NoError(m.g, s.Initialize(m.patiently()))
	m.spare = s
	return s
}

// prepare also fails if Prepare has waited so long for an earlier claim that no committer can be in time.
func (c *preparedClaim) prepare(ctx context.Context) error {
	var err error
	c.txn, err = c.session.Prepare(ctx)
	c.prepared = time.Now()
	c.member.did(fmt.Sprint("Prepare of ", c), err)
	if errors.Is(err, shareconsumer.ErrDuplicate) {
		c.checkDuplicateIsAbortable(err)
	}
	if err == nil && c.timeLeft() <= 0 {
		return errTooLate
	}
	return err
}

// timeLeft returns how long a committer may still take to decide.
func (c *preparedClaim) timeLeft() time.Duration {
	return time.Until(c.began.Add(preparedTimeout - commitMargin))
}

// rollBack aborts a transaction that is not handed off.
func (c *preparedClaim) rollBack() {
	c.member.succeeds("Abort", c.session.Abort(c.member.patiently()))
	c.release()
}

func (c *preparedClaim) release() {
	if c.isPooled {
		c.member.pool.Release(c.session)
	}
}

// handOff follows the plan, and returns when the writer's part is over.
func (c *preparedClaim) handOff() {
	m := c.member
	m.claims = append(m.claims, c)
	if c.writer == writerEnds {
		c.decided = time.Now()
		c.end(m.process)
		c.release()
		return
	}
	c.g.committing.Go(c.runCommitter)
	switch {
	case c.writer == writerDies:
		m.dieNow()
	case c.writer == writerWaits:
		c.waitAndComplete()
		c.release()
	case c.isPooled:
		c.release()
	default:
		m.succeeds("Close of a prepared session", c.session.Close(m.patiently()))
	}
}

func (c *preparedClaim) runCommitter() {
	if c.pace == committerForgets {
		testkit.Pause(preparedTimeout + abortDelay)
		c.decided = c.began.Add(preparedTimeout - commitMargin)
		if c.writer == writerWaits {
			c.decided = c.givesUpAt()
		}
	} else {
		testkit.Pause(min(c.g.drawDelay(c.pace), c.timeLeft()))
		c.decided = time.Now()
	}
	c.end(c.g.committer)
}

// end makes the planned call in p. No process takes the transactional ID, so the call must succeed.
func (c *preparedClaim) end(p *process) {
	defer close(c.ended)
	verdict, err := c.ending.end(p.ctx(), c)
	c.verdict = verdict
	c.learned = time.Now()
	c.checkVerdict(p, c.ending.call, verdict, err)
	if verdict == txnsession.Committed {
		c.onCommit()
	}
}

func (c *preparedClaim) hasEnded() bool {
	select {
	case <-c.ended:
		return true
	default:
		return false
	}
}

// givesUpAt returns when a writer stops waiting for a committer that has forgotten the transaction.
func (c *preparedClaim) givesUpAt() time.Time { return c.began.Add(3 * lockDuration) }

// waitAndComplete passes Complete the transaction only if the committer has committed it.
func (c *preparedClaim) waitAndComplete() {
	if c.pace == committerForgets {
		testkit.Pause(time.Until(c.givesUpAt()))
	} else {
		<-c.ended
	}
	var stored txnsession.PreparedTxn
	if c.ending.commits {
		stored = c.txn
	}
	verdict, err := c.session.Complete(c.member.patiently(), stored)
	c.checkVerdict(c.member.process, "Complete after waiting", verdict, err)
}

// dieNow kills the member, which must have logged no more than its program allows.
func (m *member) dieNow() {
	m.did("died", nil)
	m.noteClosed()
	m.hasDied = true
	m.g.hasDeaths.Store(true)
	if m.mustBeQuiet {
		m.checkIsQuiet()
	}
	m.kill()
}

// hasUnsettledClaim reports whether the consumer may have yet to learn the verdict on a transaction that it has left.
func (m *member) hasUnsettledClaim() bool {
	return slices.ContainsFunc(m.claims, func(c *preparedClaim) bool {
		isSettled := c.hasEnded() && time.Since(c.learned) > settleDelay
		return c.writer == writerLeaves && !isSettled
	})
}
