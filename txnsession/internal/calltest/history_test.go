package calltest_test

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// op is what a call does.
type op string

const (
	opInitialize     op = "Initialize"
	opBegin          op = "Begin"
	opCommit         op = "Commit"
	opAbort          op = "Abort"
	opClose          op = "Session.Close"
	opProduce        op = "Produce"
	opTryProduce     op = "TryProduce"
	opProduceSync    op = "ProduceSync"
	opPromise        op = "promise"
	opFlush          op = "Flush"
	opCloseProducer  op = "Producer.Close"
	opInitializePool op = "Pool.Initialize"
	opClosePool      op = "Pool.Close"
	opAcquire        op = "Acquire"
	opRelease        op = "Release"
	opEnterDo        op = "Do or Pool.Prepare, before its function"
	opLeaveDo        op = "Do, after its function"
	opLeavePrepare   op = "Pool.Prepare, after its function"
	opCommitPrepared op = "Committer.Commit"
	opPoolErr        op = "Pool.Err"
)

func (o op) begins() bool  { return o == opBegin || o == opEnterDo }
func (o op) commits() bool { return o == opCommit || o == opLeaveDo }
func (o op) borrows() bool { return o == opAcquire || o == opEnterDo }

// flushes reports whether the call succeeds only if all of its transaction's records are written.
func (o op) flushes() bool { return o.commits() || o == opLeavePrepare }

// ends reports whether the call may close a transaction to new work.
func (o op) ends() bool { return o.flushes() || o == opAbort || o == opClose || o == opRelease }

// mayFailCommit reports whether the call is a reason for its transaction not to commit.
func (o op) mayFailCommit() bool {
	return slices.Contains([]op{opInitialize, opAbort, opClose, opCloseProducer}, o)
}

// tick orders the starts and ends of all calls. The clock cannot, because most calls take no simulated time.
type tick int

const never tick = 1 << 30

const clockFormat = "15:04:05.000"

// call is one call of the library, or one run of a promise.
type call struct {
	op       op
	session  *txnsession.Session // nil for a call of the pool that got none
	producer *producer.Producer
	loan     *loan // under which the caller holds the session, or nil
	deadline time.Time

	start, end     tick
	started, ended time.Time
	err            error
	stateAfter     txnsession.State
	before, after  identity // the session's
}

type identity struct {
	id    int64
	epoch int16
}

// observe returns zero values for a nil session.
func observe(s *txnsession.Session) (txnsession.State, identity) {
	if s == nil {
		return 0, identity{}
	}
	return s.State(), identity{s.ProducerID(), s.ProducerEpoch()}
}

func (c *call) took() time.Duration { return c.ended.Sub(c.started) }

func (c *call) String() string {
	text := fmt.Sprintf("[%d-%d] %s +%v %s", c.start, c.end, c.started.UTC().Format(clockFormat), c.took(), c.op)
	if c.session != nil {
		text += fmt.Sprintf(" on %s (%p), then %v", c.session.TransactionalID(), c.session, c.stateAfter)
	}
	if !c.deadline.IsZero() {
		text += fmt.Sprint(", within ", c.deadline.Sub(c.started))
	}
	return fmt.Sprint(text, ": ", c.err)
}

// history is everything that the program has done. The checks read it after all calls have returned.
type history struct {
	writing sync.Mutex
	now     tick
	calls   []*call
	records []*record // by ID
}

func (h *history) start(c *call) *call {
	_, c.before = observe(c.session)
	h.writing.Lock()
	defer h.writing.Unlock()
	h.now++
	c.start, c.end, c.started = h.now, never, time.Now()
	h.calls = append(h.calls, c)
	return c
}

func (h *history) finish(c *call, err error) {
	c.stateAfter, c.after = observe(c.session)
	h.writing.Lock()
	defer h.writing.Unlock()
	h.now++
	c.end, c.ended, c.err = h.now, time.Now(), err
}

func (h *history) lastTick() tick {
	h.writing.Lock()
	defer h.writing.Unlock()
	return h.now
}

func (h *history) unfinishedCalls() []*call {
	h.writing.Lock()
	defer h.writing.Unlock()
	return slices.DeleteFunc(slices.Clone(h.calls), func(c *call) bool { return c.end != never })
}

func (w *world) printHistory() {
	if !w.Failed() {
		return
	}
	w.Logf("%+v", w.settings)
	if !testkit.IsRepeated() {
		return
	}
	for _, c := range w.calls {
		fmt.Fprintln(w.Output(), c)
		for _, r := range w.records {
			if r.call == c {
				fmt.Fprintln(w.Output(), "    ", r.describe())
			}
		}
	}
	for _, line := range w.log.all() {
		fmt.Fprintln(w.Output(), line)
	}
}
