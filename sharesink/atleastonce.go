package sharesink

import (
	"context"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/shareconsumer"
)

// atLeastOnce writes output outside of transactions, and acknowledges its input afterwards.
type atLeastOnce struct {
	r  *runner
	cl *kgo.Client

	mu     sync.Mutex // guards the fields below, and those of writes
	writes *writes
}

// writes are the records that were produced since the last Put that failed.
type writes struct {
	unanswered int
	err        error         // of the first that failed since the last flush
	answered   chan struct{} // gets a value when none is unanswered
}

func newWrites() *writes { return &writes{answered: make(chan struct{}, 1)} }

func newAtLeastOnce(r *runner) (*atLeastOnce, error) {
	// The module's producer needs a session, hence a kgo client: with the settings of the
	// netclient, but without its hooks, which may allow only one client.
	cl, err := kgo.NewClient(append(transport.Settings(r.w.nc.KgoClient()), kgo.ProducerLinger(0))...)
	if err != nil {
		return nil, err
	}
	return &atLeastOnce{r: r, cl: cl, writes: newWrites()}, nil
}

// Begin forgets the failure of what the task has produced between two Puts: the next
// batch must not be put again for it.
func (a *atLeastOnce) Begin(context.Context) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.writes.err = nil
	return nil
}

func (a *atLeastOnce) Produce(ctx context.Context, rec *kgo.Record, promise func(*kgo.Record, error)) {
	a.mu.Lock()
	writes := a.writes
	writes.unanswered++
	a.mu.Unlock()
	a.cl.Produce(ctx, rec, func(rec *kgo.Record, err error) {
		if promise != nil {
			promise(rec, err)
		}
		a.mu.Lock()
		defer a.mu.Unlock()
		writes.unanswered--
		if err != nil && writes.err == nil {
			writes.err = &loop.OutputError{Topic: rec.Topic, Err: err}
		}
		if writes.unanswered == 0 {
			select {
			case writes.answered <- struct{}{}:
			default:
			}
		}
	})
}

// flush waits until all records are written, and returns the first failure.
func (a *atLeastOnce) flush(ctx context.Context) error {
	for {
		a.mu.Lock()
		writes := a.writes
		if writes.unanswered == 0 {
			err := writes.err
			writes.err = nil
			a.mu.Unlock()
			return err
		}
		a.mu.Unlock()
		select {
		case <-writes.answered:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Settle acknowledges at once, unless the task has still to flush. After the error of a dead letter
// only those of reject are left to settle that are still locked, after another error all records.
func (a *atLeastOnce) Settle(ctx context.Context, accept []*shareconsumer.Record, reject []rejection) error {
	if err := a.flush(ctx); err != nil {
		return err
	}
	if a.r.flusher != nil {
		a.r.m.Pending.Accept = append(a.r.m.Pending.Accept, accept...)
	} else {
		a.r.share.Consumer.MarkAcks(kgo.AckAccept, accept...)
	}
	done, err := a.writeDeadLetters(ctx, reject)
	done = loop.StillLocked(done) // a lock may have ended before its dead letter was written
	if a.r.cfg.DeadLetterTopic != "" {
		a.r.deadLetters.add(done)
	}
	a.r.share.Consumer.MarkAcks(a.r.share.AckOfRejected(), done...)
	return err
}

// writeDeadLetters writes the dead letters of rejected records, if there is a topic for
// them. It returns the records that can be acknowledged, also with an error: one broker
// may take its dead letters while another refuses them (TestDeadLettersAreWrittenOnce).
func (a *atLeastOnce) writeDeadLetters(ctx context.Context, reject []rejection) (done []*shareconsumer.Record, err error) {
	letters := a.r.m.DeadLetters(reject)
	if len(letters) == 0 {
		return loop.RecordsOf(reject), nil
	}
	var written []*shareconsumer.Record // guarded by a.mu
	for i, letter := range letters {
		a.Produce(ctx, letter, func(_ *kgo.Record, err error) {
			if err == nil {
				a.mu.Lock()
				defer a.mu.Unlock()
				written = append(written, reject[i].Record)
			}
		})
	}
	if err = a.flush(ctx); err != nil {
		err = &loop.DeadLetterError{Err: err}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(written), err // a copy, since promises still run if ctx has ended
}

// Commit sends the acknowledgements and waits for their results, which onAcks reports.
func (a *atLeastOnce) Commit(ctx context.Context) error {
	if err := a.flush(ctx); err != nil {
		return err
	}
	a.r.share.Consumer.MarkAcks(kgo.AckAccept, a.r.m.Pending.Accept...)
	_, err := a.r.share.Consumer.FlushAcks(ctx)
	a.r.m.Pending.Take()
	return err
}

func (a *atLeastOnce) Abort() []*shareconsumer.Record {
	a.UndoBatch()
	return a.r.m.Pending.Take()
}

// UndoBatch cannot take back what is written. It drops what is still unanswered, or its
// failure would count against the next batch (TestOutputOfAnEarlierPut).
func (a *atLeastOnce) UndoBatch() []*shareconsumer.Record {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.writes = newWrites()
	return nil
}

func (a *atLeastOnce) Close() { a.cl.Close() }
