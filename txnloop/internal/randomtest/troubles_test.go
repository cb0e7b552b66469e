package randomtest_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

// trouble is a way in which the handler fails, after it has produced the record's results.
//
// It happens only in a record's first try, because two failures are enough for a dead letter if RetryFor
// is short. The exceptions are bad records, which fail in every try, Retriable errors and postponements.
type trouble struct {
	name    string
	tries   int  // if more than one
	mayLast bool // it can make a record bad
	fits    func(*scenario) bool
	cause   func(context.Context, *call, *kgo.Record) error
}

var (
	errTrouble = errors.New("the handler's trouble")
	errReject  = errors.New("the handler's rejection")
)

func hasShortTimeout(s *scenario) bool { return s.handlerTimeout < 10*time.Second }

var rejection = &trouble{name: "rejects the record", tries: math.MaxInt, fits: func(s *scenario) bool { return s.hasDeadLetters }, cause: reject}

var troubles = []*trouble{
	{name: "returns an error", mayLast: true, cause: func(context.Context, *call, *kgo.Record) error {
		return errTrouble
	}},
	{name: "returns a RecordError", mayLast: true, cause: func(_ context.Context, _ *call, r *kgo.Record) error {
		return &txnloop.RecordError{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Err: errTrouble}
	}},
	{name: "returns a Retriable error", tries: 8, cause: func(_ context.Context, c *call, _ *kgo.Record) error {
		err := fmt.Errorf("wrapped: %w", use(c.seen, txnloop.Retriable)(errTrouble))
		if !use(c.seen, txnloop.IsRetriable)(err) {
			c.errorf("IsRetriable is false for %v", err)
		}
		return err
	}},
	{name: "returns RetryAfter", tries: 3, cause: func(_ context.Context, c *call, r *kgo.Record) error {
		return use(c.seen, txnloop.RetryAfter)(errTrouble, time.Duration(r.Offset%4)*700*time.Millisecond)
	}},
	{name: "postpones", tries: 3, cause: func(_ context.Context, c *call, r *kgo.Record) error {
		return fmt.Errorf("wrapped: %w", use(c.seen, txnloop.Postpone)(time.Duration(r.Offset%4)*700*time.Millisecond))
	}},
	{name: "panics", mayLast: true, cause: func(context.Context, *call, *kgo.Record) error {
		panic(errTrouble)
	}},
	{name: "ends its goroutine", mayLast: true, cause: func(context.Context, *call, *kgo.Record) error {
		runtime.Goexit()
		return nil
	}},
	{name: "times out", mayLast: true, fits: hasShortTimeout, cause: func(ctx context.Context, _ *call, _ *kgo.Record) error {
		<-ctx.Done()
		return ctx.Err()
	}},
	{name: "ignores its timeout", fits: hasShortTimeout, cause: func(_ context.Context, c *call, _ *kgo.Record) error {
		c.hang(c.handlerTimeout + time.Second)
		return nil
	}},
	{name: "outlasts the rebalance timeout", fits: hasShortTimeout, cause: func(_ context.Context, c *call, _ *kgo.Record) error {
		c.hang(c.handlerTimeout + 11*time.Second)
		return nil
	}},
	rejection,
	{name: "rejects the record and fails", cause: func(_ context.Context, c *call, r *kgo.Record) error {
		c.tx.Reject(r, errReject)
		return errTrouble
	}},
	{name: "rejects the record without DeadLetters", fits: func(s *scenario) bool { return !s.hasDeadLetters }, cause: reject},
	{name: "produces too large a record", mayLast: true, cause: func(ctx context.Context, c *call, _ *kgo.Record) error {
		c.doom()
		c.tx.Produce(ctx, &kgo.Record{Topic: outputTopic, Value: tooLarge}, nil)
		return nil
	}},
	{name: "produces to a missing topic", mayLast: true, cause: func(ctx context.Context, c *call, _ *kgo.Record) error {
		c.failRecord()
		c.tx.Produce(ctx, &kgo.Record{Topic: "missing"}, nil)
		return nil
	}},
	{name: "enlists a participant that fails", fits: func(s *scenario) bool { return s.enlists }, cause: func(_ context.Context, c *call, _ *kgo.Record) error {
		c.doom()
		return txnloop.Retriable(c.enlist(txnsession.PhaseWork, errTrouble))
	}},
	{name: "enlists under Concurrency", fits: func(s *scenario) bool { return s.concurrency > 1 }, cause: func(_ context.Context, c *call, _ *kgo.Record) error {
		if !c.isConcurrent {
			return nil
		}
		c.misuse()
		if c.enlist(txnsession.PhaseWork, nil) == nil {
			c.errorf("call %d: Enlist succeeds under Concurrency", c.number)
		}
		return nil
	}},
	{name: "produces nil", cause: func(ctx context.Context, c *call, _ *kgo.Record) error {
		c.misuse()
		c.tx.Produce(ctx, nil, nil)
		return nil
	}},
	{name: "forwards the record to its own topic", cause: func(ctx context.Context, c *call, r *kgo.Record) error {
		c.misuse()
		c.tx.Produce(ctx, r, nil)
		return nil
	}},
	{name: "rejects a record that it was not given", cause: func(_ context.Context, c *call, _ *kgo.Record) error {
		c.misuse()
		c.tx.Reject(new(kgo.Record), errTrouble)
		return nil
	}},
	{name: "keeps its Tx", cause: func(_ context.Context, c *call, r *kgo.Record) error {
		c.update(func() { c.kept = append(c.kept, func() { c.useLate(r) }) })
		return nil
	}},
}

var tooLarge = make([]byte, 2<<20)

func reject(_ context.Context, c *call, r *kgo.Record) error {
	if !c.hasDeadLetters {
		c.misuse()
	}
	use(c.seen, c.tx.Reject)(r, errReject)
	return nil
}

// failRecord notes that the current record must not be committed. Only an unwrapped Each keeps those
// before it.
func (c *call) failRecord() {
	c.update(func() {
		c.failed = cmp.Or(c.failed, c.handled[len(c.handled)-1])
		c.isDoomed = c.isDoomed || c.wrap != each
	})
}

// doom notes that the call must not be committed, even if it returns nil.
func (c *call) doom() { c.update(func() { c.isDoomed = true }) }

// misuse notes a mistake that ends Run.
func (c *call) misuse() { c.update(func() { c.isDoomed, c.wasMisused = true, true }) }

// hang ignores the call's context.
func (c *call) hang(d time.Duration) {
	c.update(func() { c.hangsUntil = later(c.hangsUntil, time.Now().Add(d)) })
	wait.Sleep(context.Background(), d)
}

// useLate uses the Tx of a call that has returned. The checks would find the record and the dead letter.
func (c *call) useLate(r *kgo.Record) {
	var produceErr error
	c.tx.Produce(context.Background(), &kgo.Record{Topic: outputTopic, Value: []byte("late")}, func(_ *kgo.Record, err error) { produceErr = err })
	c.tx.Reject(r, errTrouble)
	if c.table != nil {
		c.writeLate(r)
	}
	if err := c.enlist(txnsession.PhaseWork, nil); !errors.Is(err, txnloop.ErrTxDone) || !errors.Is(produceErr, txnloop.ErrTxDone) {
		c.errorf("after call %d, Produce fails with %v and Enlist with %v", c.number, produceErr, err)
	}
}
