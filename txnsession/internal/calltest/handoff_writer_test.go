package calltest_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// writer is a process that has either a session or a pool of one. It exits at its first unexpected error.
type writer struct {
	*process
	h       *handOffs
	session *txnsession.Session
	pool    *txnsession.Pool
	linger  time.Duration

	followsCommit bool // its last batch had records, and it has asked to commit them
}

var errDied = errors.New("the writer has died")

func (h *handOffs) startWriter() {
	w := &writer{process: h.newProcess("writer"), h: h, linger: pick(h.dice, 0, 5*time.Second)}
	h.writer = w
	h.takeOver()
	var err error
	if h.oneIn(3) {
		w.pool, err = txnsession.NewPool(w.client, writerPrefix, 1, txnsession.TransactionTimeout(handOffTimeout))
		require.NoError(h, err)
		w.closers = append(w.closers, w.pool.Close)
		require.NoError(h, w.pool.Initialize(w.ctx()))
	} else {
		w.session = w.newSession(writerID)
		require.NoError(h, w.session.Initialize(w.ctx()))
	}
	w.did(fmt.Sprint("started, pool ", w.pool != nil, ", linger ", w.linger), nil)
	if h.sometimes("die in a request", 2) {
		w.dieAtRequest(1+h.intN(20), pick(h.dice, faultnet.CutBefore, faultnet.CutAfter))
	}
}

func (p *process) ctx() context.Context { return p.within(handOffPatience) }

func (p *process) newSession(id string) *txnsession.Session {
	s, err := txnsession.New(p.client, id, txnsession.TransactionTimeout(handOffTimeout))
	require.NoError(p.scene, err)
	p.closers = append(p.closers, s.Close)
	return s
}

// survives reports whether the writer gets to its next call.
func (w *writer) survives() bool {
	if w.h.sometimes("die between two calls", 10) {
		w.die()
	}
	return !w.isDead()
}

func (w *writer) transact() {
	b := &batch{name: fmt.Sprint("batch ", len(w.h.batches)), isLate: w != w.h.writer}
	w.h.batches = append(w.h.batches, b)
	run := w.transactInSession
	if w.pool != nil {
		run = pick(w.h.dice, w.transactInDo, w.transactInDo, w.transactInPrepare)
	}
	err := run(b)
	if w.pool != nil && !w.isDead() {
		w.checkPoolErr(err)
	}
	w.followsCommit = b.mayCommit && !b.isEmpty()
	if !w.did(b.name+" is over", err) || w.isDead() {
		w.kill()
		testkit.Pause(time.Millisecond) // for its last request
	}
}

func (w *writer) transactInSession(b *batch) error {
	h, s := w.h, w.session
	if err := s.Begin(w.ctx()); err != nil {
		return err
	}
	if err := w.fill(w.ctx(), s, b); err != nil {
		return err
	}
	if h.oneIn(5) {
		return w.commit(b)
	}
	txn, err := w.prepare(s, b)
	if err != nil {
		return err
	}
	if h.sometimes("decide against a prepared transaction", 6) {
		return w.abandon(b)
	}
	_, accessors := observe(s)
	t := h.save(b, txn, accessors)
	h.meanwhile()
	if h.oneIn(2) {
		h.recoverTicket(t)
	}
	switch {
	case !w.survives():
		return errDied
	case h.sometimes("Complete in the writer's session", 3):
		return h.complete(w.process, s, t)
	}
	return w.commit(b)
}

func (w *writer) commit(b *batch) error {
	b.mayCommit = true
	err := w.session.Commit(w.ctx())
	w.conclude(b, "Commit", verdictOfCommit(err), err)
	return err
}

// abandon aborts a prepared batch that was not saved.
func (w *writer) abandon(b *batch) error {
	if w.h.oneIn(2) {
		return w.session.Abort(w.ctx())
	}
	var stored txnsession.PreparedTxn
	if t, ok := w.h.latestTicket(); ok && w.h.identifies(t) {
		stored = t.txn
	}
	verdict, err := w.session.Complete(w.ctx(), stored)
	w.conclude(b, "Complete with what was saved earlier", verdict, err)
	return err
}

func (w *writer) transactInDo(b *batch) error {
	h := w.h
	var saved ticket
	warnings := 0
	err := w.pool.Do(w.ctx(), func(ctx context.Context, s *txnsession.Session) error {
		if err := w.fill(ctx, s, b); err != nil {
			return err
		}
		if h.oneIn(5) {
			b.mayCommit = true
			return nil
		}
		txn, err := w.prepare(s, b)
		if err != nil {
			return err
		}
		_, accessors := observe(s)
		saved = h.save(b, txn, accessors)
		if h.sometimes("fail in Do after Prepare", 3) {
			warnings = len(w.log.containing(preparedInDoMessage))
			return errRollback
		}
		return nil
	})
	w.conclude(b, "Do", verdictOfDo(err), err)
	if !errors.Is(err, errRollback) {
		return err
	}
	h.checkDoLeftItOpen(w, b, err, warnings)
	h.recoverTicket(saved)
	return nil
}

// fill produces the batch's records, if it has any. Some writers then hand it off without Prepare, and exit.
func (w *writer) fill(ctx context.Context, s *txnsession.Session, b *batch) error {
	h := w.h
	_, b.identity = observe(s)
	b.began = time.Now()
	p, err := producer.For(s, kgo.ProducerLinger(w.linger))
	if err != nil {
		return err
	}
	skipsPrepare := h.sometimes("hand off without Prepare", w.skipsPrepareOneIn())
	flushesOneIn := 2
	if skipsPrepare {
		flushesOneIn = 5
	}
	for i := range pick(h.dice, 0, 0, 1, 2, 3) {
		value := fmt.Sprint(b.name, " record ", i)
		b.values = append(b.values, value)
		if h.sometimes("produce a record that fails", 12) {
			value = strings.Repeat("x", 1<<20)
		}
		p.Produce(ctx, &kgo.Record{Topic: pick(h.dice, topics...), Value: []byte(value)}, func(*kgo.Record, error) {})
		if h.oneIn(flushesOneIn) {
			w.did("Flush of "+b.values[i], p.Flush(ctx))
		}
		if i == 0 {
			w.pauseHalfway(ctx, p)
		}
		if !w.survives() {
			return errDied
		}
	}
	if skipsPrepare {
		_, accessors := observe(s)
		h.store(bareTicket(b, accessors))
		w.die()
		return errDied
	}
	return nil
}

// pauseHalfway lets others act on a half-written batch. A recovery of the previous batch must not end this one.
func (w *writer) pauseHalfway(ctx context.Context, p *producer.Producer) {
	t, ok := w.h.latestTicket()
	if ok && t.isBare && t.batch.isEmpty() && w.h.sometimes("recover an empty batch during the next", 1) {
		w.did("Flush", p.Flush(ctx))
		w.h.recoverTicket(t)
	}
	w.h.meanwhile()
}

// skipsPrepareOneIn favors the hand-offs that follow a commit, whose outcome a committer could mistake for theirs.
func (w *writer) skipsPrepareOneIn() int {
	if w.followsCommit {
		return 2
	}
	return 10
}

func (w *writer) prepare(s *txnsession.Session, b *batch) (txnsession.PreparedTxn, error) {
	txn, err := s.Prepare(w.ctx())
	b.isPrepared = w.did(fmt.Sprint("Prepare of ", b.name, " with ", len(b.values), " records"), err)
	if err == nil && !w.survives() {
		err = errDied
	}
	return txn, err
}
