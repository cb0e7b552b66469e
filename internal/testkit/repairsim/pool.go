package repairsim

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

const poolPrefix = "app/pool"

// pool is a process that runs transactions concurrently.
type pool struct {
	*txnsession.Pool

	proc       *process
	hasStopped atomic.Bool
	calls      *sync.WaitGroup // shared with its predecessors
}

// replacePool stops the pool's process, or closes the pool, and starts another.
func (w *world) replacePool() bool {
	if !w.pools {
		return false
	}
	next := &pool{proc: w.newProcess(false), calls: new(sync.WaitGroup)}
	if old := w.pool; old != nil {
		if next.calls = old.calls; w.oneIn(2) {
			w.logf("the pool closes: %v", old.Close(w.ctx()))
		}
		w.logf("%s dies", old.proc.name)
		old.proc.kill()
	}
	var err error
	next.Pool, err = txnsession.NewPool(next.proc.nc, poolPrefix, 2, txnsession.TransactionTimeout(pick(w, outageTimeout, shortTimeout)))
	require.NoError(w, err)
	w.background.Go(func() {
		<-next.proc.ctx.Done()
		_ = next.Close(next.proc.ctx) // fails, because the process has no network
	})
	w.pool = next
	w.logf("%s runs the pool", next.proc.name)
	if err := next.Initialize(w.ctx()); err != nil {
		w.logf("the pool does not start: %v", err)
		next.proc.kill()
	}
	return true
}

// usePool starts transactions that continue during the next steps.
func (w *world) usePool() bool {
	if (w.pool == nil || w.pool.proc.isDead() || w.pool.hasStopped.Load()) && !w.replacePool() {
		return false
	}
	for range 1 + w.rng.IntN(3) {
		w.startInPool()
	}
	return true
}

func (w *world) startInPool() {
	p, t := w.pool, w.newTxn(poolPrefix)
	writes, pause, aborts := [][]*kgo.Record{w.newRecords(t)}, pick(w, 0, w.upTo(time.Second), w.upTo(15*time.Second)), w.oneIn(3)
	if w.oneIn(2) {
		writes = append(writes, w.newRecords(t))
	}
	if w.offsets && w.slots < consumedPartitions/2 && w.oneIn(3) {
		t.offsets[place{w.pickGroup(), w.newSlot()}] = w.next()
	}
	work := func(ctx context.Context, s *txnsession.Session) error {
		out, err := producer.For(s, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		if err != nil {
			return err
		}
		for at, offset := range t.offsets {
			if err := s.SendOffsets(ctx, offsetAt(at, offset), txnsession.Unfenced(at.group)); err != nil {
				return err
			}
		}
		for _, records := range writes {
			w.logf("%s in %s: ProduceSync %s", s.TransactionalID(), p.proc.name, describe(records))
			if err := out.ProduceSync(ctx, records...).FirstErr(); err != nil {
				return err
			}
			wait.Sleep(ctx, pause)
		}
		if aborts {
			return errors.New("the application aborts")
		}
		return nil
	}
	p.calls.Go(func() {
		ctx, cancel := context.WithTimeout(p.proc.ctx, stallLimit)
		defer cancel()
		err := p.Do(ctx, work)
		w.logf("the pool in %s: Do of %v %v: %v", p.proc.name, t.values, t.offsets, err)
		p.proc.observe(err)
		if txnsession.IsFatal(err) {
			p.hasStopped.Store(true)
		}
		if err == nil {
			t.outcome = committed
		} else if txnsession.IsOutcomeUnknown(err) {
			t.outcome = inDoubt
		}
	})
}

func (w *world) awaitPool() {
	if w.pool != nil {
		w.pool.calls.Wait()
	}
}
