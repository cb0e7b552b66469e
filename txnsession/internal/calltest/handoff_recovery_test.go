package calltest_test

import (
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

func (h *handOffs) latestTicket() (ticket, bool) {
	if len(h.tickets) == 0 {
		return ticket{}, false
	}
	return h.tickets[len(h.tickets)-1], true
}

// identifies reports whether the ticket names one transaction. Before TV2, transactions share an epoch.
func (h *handOffs) identifies(t ticket) bool { return h.isTV2 || !t.isBare }

func (h *handOffs) recoverLatest() {
	if t, ok := h.latestTicket(); ok {
		h.recoverTicket(t)
	}
}

// recoverTicket lets a new process try to commit what was saved.
func (h *handOffs) recoverTicket(t ticket) {
	p := h.newProcess("committer")
	defer p.kill()
	mayTakeID := h.writer.isDead()
	switch {
	case mayTakeID && h.sometimes("Complete after Initialize", 6):
		h.takeOver()
		h.completeInNewSession(p, writerID, t)
	case h.sometimes("Complete in a session with another ID", 10):
		h.completeInNewSession(p, "bystander", t)
	case mayTakeID && h.canKeepPrepared && h.sometimes("Complete after InitializeKeepPrepared", 1):
		h.completeKept(p, t)
	default:
		h.commitFromAfar(p, t)
	}
}

// commitFromAfar commits without taking the transactional ID, and may meet a fault.
func (h *handOffs) commitFromAfar(p *process, t ticket) {
	switch {
	case h.sometimes("a committer dies", 8):
		p.dieAtRequest(1+h.intN(8), pick(h.dice, faultnet.CutBefore, faultnet.CutAfter))
	case h.sometimes("a committer loses a response", 5):
		p.net.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.CutAfter})
		h.expectCommit(t)
	case h.sometimes("a committer is told to retry forever", 4):
		p.net.Inject(pick(h.dice, retryForever(kmsg.EndTxn, kerr.ConcurrentTransactions),
			retryForever(kmsg.DescribeTransactions, kerr.CoordinatorLoadInProgress),
			retryForever(kmsg.DescribeProducers, kerr.NotLeaderForPartition),
			retryForever(kmsg.Fetch, kerr.NotLeaderForPartition)))
	case h.sometimes("the markers are late", 5):
		defer h.cluster.StallMarkers()()
		h.expectCommit(t)
	default:
		h.expectCommit(t)
	}
	started := time.Now()
	if h.oneIn(3) {
		h.commitInCommitter(p, t)
	} else {
		h.commitInResumedSession(p, t)
	}
	h.checkWaitIsLogged(p, t, time.Since(started))
}

func retryForever(key kmsg.Key, err *kerr.Error) faultnet.Fault {
	return faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Answer, Code: err.Code}
}

// expectCommit notes that the ticket is about to be recovered properly.
func (h *handOffs) expectCommit(t ticket) {
	b := t.batch
	isInTime := time.Since(b.began) < handOffTimeout*9/10
	if b.isPrepared && h.identifies(t) && isInTime && !b.mayBeLost {
		b.mustCommit = true
	}
}

func (h *handOffs) commitInCommitter(p *process, t ticket) {
	result := h.newCommitter(p).Commit(p.ctx(), []txnsession.PreparedTxn{t.txn})[0]
	p.concludeFromResult(t.batch, "Committer.Commit of "+t.form, result)
}

func (h *handOffs) newCommitter(p *process) *txnsession.Committer {
	c, err := txnsession.NewCommitter(p.client)
	require.NoError(h, err)
	return c
}

func (h *handOffs) commitInResumedSession(p *process, t ticket) {
	s, err := txnsession.ResumePrepared(p.client, t.txn)
	if t.isBare && h.oneIn(2) {
		s, err = txnsession.Resume(p.client, writerID, t.txn.ProducerID, t.txn.ProducerEpoch)
	}
	require.NoError(h, err)
	p.closers = append(p.closers, s.Close)
	if h.oneIn(2) {
		err := s.Commit(p.ctx())
		p.conclude(t.batch, "resumed Commit of "+t.form, verdictOfCommit(err), err)
	} else if h.complete(p, s, t) != nil {
		_ = h.complete(p, s, t) // complete keeps the result
	}
	outcome, err := s.Outcome(p.ctx())
	p.concludeFromOutcome(t.batch, "resumed Outcome of "+t.form, outcome, err)
}

func (h *handOffs) completeInNewSession(p *process, id string, t ticket) {
	s := p.newSession(id)
	require.NoError(h, s.Initialize(p.ctx()))
	_ = h.complete(p, s, t) // complete keeps the result
}

// completeKept recovers as KIP-939 does. If another batch is open, Complete aborts that one, and says so.
func (h *handOffs) completeKept(p *process, t ticket) {
	s := p.newSession(writerID)
	h.expectCommit(t)
	h.takeOver()
	require.NoError(h, s.InitializeKeepPrepared(p.ctx()))
	if s.State() == txnsession.StateReady {
		_ = h.complete(p, s, t) // complete keeps the result
		return
	}
	verdict, err := s.Complete(p.ctx(), t.txn)
	if verdict == txnsession.Aborted {
		verdict = txnsession.Unknown
	}
	p.conclude(t.batch, "Complete of a kept transaction with "+t.form, verdict, err)
}

// complete calls Complete in a session that has the ticket's transaction open, or none.
func (h *handOffs) complete(p *process, s *txnsession.Session, t ticket) error {
	state := s.State()
	verdict, err := s.Complete(p.ctx(), t.txn)
	if txnsession.IsNotCommitted(err) {
		verdict = txnsession.Aborted
	}
	p.conclude(t.batch, fmt.Sprint("Complete of ", t.form, " in state ", state), verdict, err)
	if err == nil {
		h.checkLossIsLogged(p, t, verdict)
	}
	return err
}

// cleanUp ends the open transaction of a dead writer: it commits a saved one, and aborts any other.
func (h *handOffs) cleanUp() {
	p := h.newProcess("cleaner")
	defer p.kill()
	leftovers, err := h.newCommitter(p).Leftovers(p.ctx(), writerPrefix)
	require.NoError(h, err)
	for _, l := range leftovers {
		b := h.batchOf(l)
		b.wasLeftover = true
		if h.seen.note("a leftover was saved", b.isSaved) {
			t := ticket{batch: b, form: "Leftover", txn: l.PreparedTxn}
			h.store(t)
			h.recoverTicket(t)
			continue
		}
		h.strays = append(h.strays, stray{b, l})
		h.abortStray(stray{b, l})
	}
}

// batchOf returns the latest batch with the leftover's producer ID and epoch that has records.
func (h *handOffs) batchOf(l txnsession.Leftover) *batch {
	for _, b := range slices.Backward(h.batches) {
		if b.identity == (identity{l.ProducerID, l.ProducerEpoch}) && !b.isEmpty() {
			return b
		}
	}
	h.Fatalf("unknown leftover: %v", l)
	return nil
}

func (h *handOffs) abortStray(s stray) {
	p := h.newProcess("cleaner")
	defer p.kill()
	result := h.newCommitter(p).AbortLeftovers(p.ctx(), []txnsession.Leftover{s.leftover})[0]
	p.concludeFromResult(s.batch, "AbortLeftovers", result)
}
