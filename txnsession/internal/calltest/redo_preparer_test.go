package calltest_test

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// preparer is a process that prepares transactions, in a session or a pool. It is a writer or a committer.
type preparer struct {
	*process
	r      *redos
	prefix string // of its transactional IDs

	usesPool bool
	pool     *txnsession.Pool    // nil before the first transaction
	session  *txnsession.Session // the same

	isInRedo atomic.Bool
}

func (r *redos) newPreparer(prefix string) *preparer {
	p := &preparer{process: r.newProcess(prefix), r: r, prefix: prefix, usesPool: r.oneIn(2)}
	if r.errs("die in a request", 2) {
		p.dieAtRequest(1+r.intN(50), pick(r.dice, faultnet.CutBefore, faultnet.CutAfter))
	}
	if r.errs("die in a request of Redo", 2) {
		p.inject(pick(r.dice, faultnet.CutBefore, faultnet.CutAfter), func() bool {
			if p.isInRedo.Load() && r.oneIn(12) {
				p.die()
			}
			return p.isDead()
		})
	}
	if r.errs("lose responses", 3) {
		p.inject(faultnet.CutAfter, func() bool { return r.seen.note("a response was lost", r.oneIn(20)) })
	}
	if r.latency > 0 { // last, because only the first fault that matches a request applies
		p.net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: r.latency})
	}
	return p
}

// reaches lets time pass before a step, and reports whether the process lives to take it.
func (p *preparer) reaches(step string) bool {
	return p.reachesOrDies(step, p.r.errs("die between two steps", 8))
}

func (p *preparer) reachesOrDies(step string, dies bool) bool {
	r := p.r
	testkit.Pause(pick(r.dice, 0, 0, time.Millisecond, 300*time.Millisecond))
	if r.errs("stall between two steps", 25) {
		testkit.Pause(pastTimeout)
	}
	if r.seen.note("a process died before "+step, dies) {
		p.did("died before "+step, nil)
		p.die()
	}
	return !p.isDead()
}

// initialize takes over the process's IDs, unless it can begin a transaction already.
func (p *preparer) initialize() error {
	if p.pool != nil || p.session != nil && p.session.State() == txnsession.StateReady {
		return nil
	}
	p.r.store.noteTakeover(p.prefix)
	if !p.usesPool {
		p.session = p.newSession(p.prefix + "-0")
		return p.session.Initialize(p.ctx())
	}
	var err error
	p.pool, err = txnsession.NewPool(p.client, p.prefix, pick(p.r.dice, 1, 2), txnsession.TransactionTimeout(handOffTimeout))
	if !assert.NoError(p.r, err) {
		return err
	}
	p.closers = append(p.closers, p.pool.Close)
	return p.pool.Initialize(p.ctx())
}

// prepare runs fill in a new transaction, and prepares that, and returns its text.
func (p *preparer) prepare(fill body) (*savedText, error) {
	if err := p.initialize(); err != nil {
		return nil, err
	}
	text := &savedText{prefix: p.prefix}
	fillAndSurvive := func(ctx context.Context, s *txnsession.Session) error {
		text.began = time.Now()
		if err := fill(ctx, s); err != nil {
			return err
		}
		if !p.reaches("Prepare") {
			return errDied
		}
		return nil
	}
	run := p.prepareInSession
	if p.usesPool {
		run = p.prepareInPool
	}
	txn, err := run(p.within(2*pastTimeout), fillAndSurvive)
	if err != nil {
		return nil, err
	}
	text.text = txn.String()
	return text, nil
}

func (p *preparer) prepareInPool(ctx context.Context, fill body) (txnsession.PreparedTxn, error) {
	p.r.seen.note(callPoolPrepare, true)
	return p.pool.Prepare(ctx, fill)
}

func (p *preparer) prepareInSession(ctx context.Context, fill body) (txnsession.PreparedTxn, error) {
	if err := p.session.Begin(ctx); err != nil {
		return txnsession.PreparedTxn{}, err
	}
	if err := fill(ctx, p.session); err != nil {
		return txnsession.PreparedTxn{}, errors.Join(err, p.session.Abort(p.ctx()))
	}
	return p.session.Prepare(ctx)
}

// abort ends the transaction that the process has just prepared, and that is not in the store.
func (p *preparer) abort(text *savedText) error {
	if !p.usesPool {
		return p.session.Abort(p.ctx())
	}
	s, err := p.resume(text)
	if err != nil {
		return err
	}
	return s.Abort(p.ctx())
}

func (p *preparer) resume(text *savedText) (*txnsession.Session, error) {
	s, err := txnsession.ResumePrepared(p.client, p.r.parse(text))
	if err == nil {
		p.closers = append(p.closers, s.Close)
	}
	return s, err
}

func (r *redos) parse(text *savedText) txnsession.PreparedTxn {
	txn, err := txnsession.ParsePreparedTxn(text.text)
	assert.NoError(r, err)
	return txn
}
