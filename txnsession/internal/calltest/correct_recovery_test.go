package calltest_test

import (
	"context"
	"fmt"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/txnsession"
)

func (c *checkpoints) recoverLatest() {
	if t, ok := c.store.latestTicket(); ok {
		c.recoverTicket(t)
	}
}

// replay may commit an earlier checkpoint again, as a committer does that crashed before it recorded its result.
func (c *checkpoints) replay() {
	if len(c.store.tickets) > 0 && c.sometimes("commit an earlier checkpoint again", 4) {
		c.recoverTicket(pick(c.dice, c.store.tickets...))
	}
}

// recoverTicket commits a saved transaction in a new process, unless the ticket could name a later one by now.
func (c *checkpoints) recoverTicket(t ticket) {
	isPending := t.batch == c.pending
	if !isPending && !c.store.identifies(t) {
		return
	}
	if isPending {
		c.pending = nil
	}
	var opts []txnsession.Opt
	if c.seen.note("an identity was resumed before TV2", !c.store.identifies(t)) {
		opts = append(opts, txnsession.AllowResumeOldRules())
	}
	p := c.start("committer")
	defer p.exit()
	switch c.intN(3) {
	case 0:
		c.checkRecovered(p, "Committer.Commit", t, c.commitInCommitter(p, t, opts))
	case 1:
		c.checkRecovered(p, "resumed Commit", t, c.resume(p, t, opts).Commit(p.ctx()))
	default:
		c.checkRecovered(p, "resumed Complete", t, completeSaved(p.ctx(), c.resume(p, t, opts), t))
	}
}

func (c *checkpoints) commitInCommitter(p *process, t ticket, opts []txnsession.Opt) error {
	committer, err := txnsession.NewCommitter(p.client, txnsession.SessionOpts(opts...))
	require.NoError(c, err)
	result := committer.Commit(p.ctx(), []txnsession.PreparedTxn{t.txn})[0]
	want := txnsession.WasCommitted
	if result.Err != nil {
		want = txnsession.OutcomeUnknown
	}
	if result.Status != want {
		c.Errorf("wrong verdict: %v for %v: %v", result.Status, t, result.Err)
	}
	return result.Err
}

func (c *checkpoints) resume(p *process, t ticket, opts []txnsession.Opt) *txnsession.Session {
	var s *txnsession.Session
	var err error
	if t.isBare && c.oneIn(2) {
		s, err = txnsession.Resume(p.client, writerID, t.txn.ProducerID, t.txn.ProducerEpoch, opts...)
	} else {
		s, err = txnsession.ResumePrepared(p.client, t.txn, opts...)
	}
	require.NoError(c, err)
	p.closers = append(p.closers, s.Close)
	return s
}

// completeKept recovers as KIP-939 does: Complete commits the open transaction if it was saved, and otherwise aborts it.
func (c *checkpoints) completeKept() {
	p := c.start("successor")
	defer p.exit()
	t, isSaved := c.store.latestTicket()
	s := p.newSession(writerID)
	require.NoError(c, s.InitializeKeepPrepared(p.ctx()))
	c.current = nil
	c.pending = nil
	if s.State() == txnsession.StatePrepared {
		_, err := s.Complete(p.ctx(), t.txn)
		p.succeeds("Complete of a kept transaction", err)
	}
	canConfirm := isSaved && (!t.isBare || t.batch.isEmpty())
	if canConfirm {
		p.succeeds("Complete of "+t.String(), completeSaved(p.ctx(), s, t))
	}
}

// completeSaved calls Complete, and returns an error unless the verdict says that no record is missing.
func completeSaved(ctx context.Context, s *txnsession.Session, t ticket) error {
	verdict, err := s.Complete(ctx, t.txn)
	isWhole := verdict == txnsession.Committed || verdict == txnsession.Nothing && t.batch.isEmpty()
	if err == nil && !isWhole {
		return fmt.Errorf("the verdict is %v", verdict)
	}
	return err
}
