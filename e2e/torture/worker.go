package torture

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// callTime bounds a call that is given enough time.
const callTime = 30 * time.Second

// worker runs transactions under one transactional ID, and records them in its ledger.
type worker struct {
	r             *run
	number        int
	group         string
	nc, elsewhere *netclient.Client
	rng           *rand.Rand
	ledger        ledger

	s *txnsession.Session // nil if a new one is needed
	p *producer.Producer

	fenced *txnsession.Session // the last one that has reported another owner
}

func newWorker(r *run, number int, nc, elsewhere *netclient.Client) *worker {
	return &worker{
		r: r, number: number, group: fmt.Sprintf("%s-group-%d", r.topic, number), nc: nc, elsewhere: elsewhere,
		rng: rand.New(rand.NewPCG(r.cfg.Seed, uint64(number)+1)), ledger: ledger{id: r.id(number)},
	}
}

// run runs transactions while the context until is live, and then closes the session.
func (w *worker) run(ctx, until context.Context) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("session %d: %w%s", w.number, err, w.r.timeline(&w.ledger, w.current()))
		}
	}()
	pace := time.NewTicker(w.r.cfg.Pace)
	defer pace.Stop()
	for until.Err() == nil {
		if err := w.transaction(ctx); err != nil {
			return err
		}
		<-pace.C
	}
	if err := w.ready(ctx); err != nil {
		return err
	}
	w.close(ctx, w.s, w.p)
	w.count()
	return nil
}

// ready brings the session to StateReady, replacing it if it is no longer usable.
func (w *worker) ready(ctx context.Context) error {
	for ctx.Err() == nil {
		if w.s == nil {
			if err := w.renew(); err != nil {
				return err
			}
		}
		name, do := "Initialize", w.s.Initialize
		switch state := w.s.State(); state {
		case txnsession.StateReady:
			return nil
		case txnsession.StateUninitialized:
		case txnsession.StateAbortableError, txnsession.StateAborting:
			if w.rng.IntN(2) == 0 {
				name, do = "Abort", w.s.Abort
			}
		case txnsession.StateFatalError:
			w.close(ctx, w.s, w.p)
			w.s = nil
			continue
		default:
			return fmt.Errorf("it is %s between two transactions", state)
		}
		if err := w.call(ctx, name, do); err != nil {
			w.rest(ctx)
		}
	}
	return context.Cause(ctx)
}

func (w *worker) renew() (err error) {
	// With the shorter ones, coordinators abort some transactions while a node is frozen.
	timeout := []time.Duration{6 * time.Second, 15 * time.Second, time.Minute}[w.rng.IntN(3)]
	if w.s, err = txnsession.New(w.nc, w.ledger.id, txnsession.TransactionTimeout(timeout)); err != nil {
		return err
	}
	w.recordf("a new session, with a transaction timeout of %v", timeout)
	w.r.count(func(p *Report) { p.Sessions++ })
	w.p, err = producer.New(w.s, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DefaultProduceTopic(w.r.topic))
	return err
}

// close closes a session and its producer.
func (w *worker) close(ctx context.Context, s *txnsession.Session, p *producer.Producer) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	_ = p.Close(ctx) // if they cannot abort, the coordinator does so at the transaction timeout
	_ = s.Close(ctx)
}

// rest waits briefly before a failed call is retried.
func (w *worker) rest(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-time.After(5 * time.Millisecond):
	}
}

// budget returns the context for a call. Its timeout is usually ample, but sometimes close to
// zero or shorter than a freeze.
func (w *worker) budget(ctx context.Context) (context.Context, context.CancelFunc) {
	d := callTime
	switch w.rng.IntN(8) {
	case 0, 1: // 64 µs to 66 ms
		d = time.Duration(64*math.Pow(2, 10*w.rng.Float64())) * time.Microsecond
	case 2, 3: // 0.1 to 6.4 s
		d = time.Duration(100*math.Pow(2, 6*w.rng.Float64())) * time.Millisecond
	}
	return context.WithTimeout(ctx, d)
}

// transaction runs one transaction.
func (w *worker) transaction(ctx context.Context) error {
	if err := w.ready(ctx); err != nil {
		return err
	}
	if err := w.call(ctx, "Begin", w.s.Begin); err != nil {
		return nil //nolint:nilerr // the next transaction makes the session ready first
	}
	t := new(txn)
	w.ledger.txns = append(w.ledger.txns, t)
	w.produce(ctx, t)
	if w.rng.IntN(4) == 0 {
		w.sendOffsets(ctx, t)
	}

	begun := time.Now()
	switch n := w.rng.IntN(100); {
	case n < 60:
		w.commit(ctx, t)
	case n < 70:
		w.abort(ctx, t)
	case n < 95:
		w.prepare(ctx, t)
	default:
		return w.abandon(ctx, t)
	}
	took := time.Since(begun)
	w.r.count(func(p *Report) { p.Slowest = max(p.Slowest, took) })
	return context.Cause(ctx)
}

func (w *worker) produce(ctx context.Context, t *txn) {
	number := w.current()
	// Records for one partition can still be sent if its leader is not the frozen node.
	first, spread := w.rng.IntN(partitions), []int{1, partitions}[w.rng.IntN(2)]
	for range 1 + w.rng.IntN(40) {
		part := int32((first + w.rng.IntN(spread)) % partitions)
		r := &kgo.Record{Partition: part, Value: value(w.number, number, part, t.counts[part])}
		t.counts[part]++
		w.p.Produce(ctx, r, func(_ *kgo.Record, err error) {
			t.promised.Add(1)
			if err != nil {
				t.failed.Add(1)
			}
		})
	}
	w.recordf("producer %d epoch %d, records by partition %v", w.s.ProducerID(), w.s.ProducerEpoch(), t.counts)
}

// sendOffsets commits the transaction's number as the group's offset. It retries SendOffsets
// calls that time out.
func (w *worker) sendOffsets(ctx context.Context, t *txn) {
	t.offsets = true
	offset := map[string]map[int32]kgo.EpochOffset{w.r.topic: {0: {Epoch: -1, Offset: int64(len(w.ledger.txns))}}}
	for ctx.Err() == nil {
		err := w.call(ctx, "SendOffsets", func(ctx context.Context) error {
			return w.s.SendOffsets(ctx, offset, txnsession.Unfenced(w.group))
		})
		if err == nil || w.s.State() != txnsession.StateInTransaction {
			return // the transaction can only be aborted
		}
	}
}

// abandon stops using the session, as a crash would. A new session takes over the ID and aborts
// the open transaction.
func (w *worker) abandon(ctx context.Context, t *txn) error {
	w.recordf("the worker stops using the session")
	s, p := w.s, w.p
	w.s, w.p = nil, nil
	if t.verdict == undecided {
		w.reported(t, aborted)
	}
	if err := w.ready(ctx); err != nil {
		return err
	}
	w.close(ctx, s, p)
	return nil
}

// count adds the transactions to the report.
func (w *worker) count() {
	w.r.count(func(p *Report) {
		for _, t := range w.ledger.txns {
			p.Transactions++
			p.Produced += int(t.records())
			p.Failed += int(t.failed.Load())
			if t.offsets {
				p.Offsets++
			}
			switch {
			case t.verdict == committed:
				p.Committed++
			case t.verdict == aborted && t.rejected:
				p.Rejected++
			case t.verdict == aborted:
				p.Aborted++
			default:
				p.Undecided++
			}
			if t.unknown && t.verdict != undecided {
				p.Resolved++
			}
		}
	})
}
