package calltest_test

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// attempt is one try to write some records in a transaction.
type attempt struct {
	*program
	records []*kgo.Record

	promises sync.WaitGroup
	noting   sync.Mutex
	watched  []*kgo.Record // those whose result the program gets
	err      error         // all errors of the producer
}

func (p *program) newAttempt(records []*kgo.Record) *attempt {
	return &attempt{program: p, records: records}
}

// write passes all records to the session's producer. It leaves it to the transaction's end to report an error.
func (a *attempt) write(ctx context.Context, s *txnsession.Session) {
	a.leaveBehind(ctx)
	var writers sync.WaitGroup
	for chunk := range slices.Chunk(a.records, 1+a.intN(3)) {
		if a.sometimes("produce in a goroutine, and wait for it", 2) {
			writers.Go(func() { a.writeChunk(ctx, s, chunk) })
		} else {
			a.writeChunk(ctx, s, chunk)
		}
	}
	writers.Wait()
}

func (a *attempt) writeChunk(ctx context.Context, s *txnsession.Session, records []*kgo.Record) {
	p, err := producer.For(s, a.producerOpts...)
	if err != nil {
		a.note(err)
		return
	}
	for _, r := range records {
		a.produce(a.contextFor(ctx, r), p, r)
	}
	a.think()
	if a.sometimes("Flush", 3) {
		a.note(p.Flush(a.reuseOr(ctx)))
	}
}

// contextFor returns the context to produce r with.
func (a *attempt) contextFor(ctx context.Context, r *kgo.Record) context.Context {
	isRetry := r.Context != nil
	switch {
	case !isRetry || !a.sometimes("retry with the record's context", 2):
		return a.reuseOr(ctx)
	case r.Context.Err() != nil:
		return a.detach(r.Context)
	default:
		return r.Context
	}
}

func (a *attempt) produce(ctx context.Context, p *producer.Producer, r *kgo.Record) {
	var own context.Context
	if a.sometimes("set a record's context", 3) {
		own = context.WithValue(a.reuseOr(ctx), traceKey{}, "record")
		r.Context = own
	}
	switch {
	case a.sometimes("ProduceSync", 3):
		a.promiseOf(r, own)(p.ProduceSync(ctx, r).First())
	case a.hasRoom && a.sometimes("TryProduce", 3):
		p.TryProduce(ctx, r, a.promiseOf(r, own))
	case a.sometimes("produce without a promise", 2):
		p.Produce(ctx, r, nil)
	default:
		p.Produce(ctx, r, a.promiseOf(r, own))
	}
}

// promiseOf returns a promise that must be called once. own is the Context that the program has set in r, or nil.
func (a *attempt) promiseOf(r *kgo.Record, own context.Context) promise {
	a.noting.Lock()
	defer a.noting.Unlock()
	a.watched = append(a.watched, r)
	a.promises.Add(1)
	return func(r *kgo.Record, err error) {
		defer a.promises.Done()
		a.note(err)
		if own != nil && r.Context != own {
			a.Errorf("replaced context: %s has lost the one that the program has set", r.Value)
		}
	}
}

func (a *attempt) note(err error) {
	a.noting.Lock()
	defer a.noting.Unlock()
	a.err = errors.Join(a.err, err)
}

// result waits for the promises, and returns the producer's errors.
func (a *attempt) result() error {
	a.promises.Wait()
	return a.err
}

// forRetry returns the records of a failed attempt, with whatever the library has left in them. It copies those without
// a promise, since the program cannot know when the library is done with them.
func (a *attempt) forRetry() []*kgo.Record {
	a.promises.Wait()
	records := slices.Clone(a.records)
	for i, r := range records {
		if !a.seen.note("a record is retried", slices.Contains(a.watched, r)) {
			records[i] = copyOf(r)
		}
	}
	return records
}

func copyOf(r *kgo.Record) *kgo.Record {
	return &kgo.Record{Topic: r.Topic, Key: r.Key, Value: r.Value}
}

func copiesOf(records []*kgo.Record) []*kgo.Record {
	var copies []*kgo.Record
	for _, r := range records {
		copies = append(copies, copyOf(r))
	}
	return copies
}
