package calltest_test

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
)

func (c caller) flush()         { _ = c.atProducer().record(opFlush, c.producer.Flush) }
func (c caller) closeProducer() { _ = c.atProducer().record(opCloseProducer, c.producer.Close) }

// atProducer returns the caller with its producer's session, which may have been replaced.
func (c caller) atProducer() caller {
	if s := c.producer.TransactionSession(); s != c.session {
		c.session, c.loan = s, nil
	}
	return c
}

// produce produces one record, or a burst that fills a batch or the buffer.
func (c caller) produce() {
	c = c.atProducer()
	count := pick(c.dice, 1, 1, 1, 2, 6)
	switch {
	case c.isCareful:
		c.produceAsync(opProduce, c.producer.Produce)
	case c.sometimes("ProduceSync", 4):
		c.produceSync(count)
	case c.sometimes("TryProduce", 3):
		for range count {
			c.produceAsync(opTryProduce, c.producer.TryProduce)
		}
	default:
		for range count {
			c.produceAsync(opProduce, c.producer.Produce)
		}
	}
}

type promise = func(*kgo.Record, error)

func (c caller) produceAsync(o op, produce func(context.Context, *kgo.Record, promise)) {
	ctx := c.newContext()
	made := c.newProduceCall(ctx, o)
	r, object := c.newRecord(made)
	var done promise
	if r.hasPromise = c.oneIn(2); r.hasPromise {
		done = c.promiseOf(r)
	}
	overwrite := c.overwriterOf(object)
	c.start(made)
	c.finish(made, catch(func() error {
		produce(ctx, object, done)
		return nil
	}))
	overwrite()
}

func (c caller) produceSync(count int) {
	ctx := c.newContext()
	made := c.newProduceCall(ctx, opProduceSync)
	records, objects, overwriters := make([]*record, count), make([]*kgo.Record, count), make([]func(), count)
	for i := range count {
		records[i], objects[i] = c.newRecord(made)
		overwriters[i] = c.overwriterOf(objects[i])
	}
	var results kgo.ProduceResults
	c.start(made)
	c.finish(made, catch(func() error {
		results = c.producer.ProduceSync(ctx, objects...)
		return nil
	}))
	for _, overwrite := range overwriters {
		overwrite()
	}
	for _, result := range results {
		i := slices.Index(objects, result.Record)
		if i < 0 {
			c.Errorf("report: a result has a record that was not passed to %v", made)
			continue
		}
		c.report(records[i], result.Err)
		if made.took() < time.Second { // after that, ProduceSync may have stopped waiting for a blocked promise
			c.keepForRetry(result.Record, result.Err)
		}
	}
}

func (c caller) newProduceCall(ctx context.Context, o op) *call {
	made := c.newCall(ctx, o)
	made.producer = c.producer
	return made
}

func (c caller) promiseOf(r *record) promise {
	c.depth, c.inPromise = c.depth+1, true
	return func(object *kgo.Record, err error) {
		c.running.Add(1)
		defer c.running.Add(-1)
		c.report(r, err)
		c.keepForRetry(object, err)
		if c.depth > maxDepth || c.hasStopped.Load() {
			return
		}
		run := c.start(&call{op: opPromise})
		c.draw(promiseCalls())
		c.finish(run, nil)
	}
}

// blockPromise blocks for more than a minute at most once in a seed, because that time is expensive to simulate.
func (c caller) blockPromise() {
	if c.oneIn(8) && c.hasLongPromise.CompareAndSwap(false, true) {
		testkit.Pause(70 * time.Second)
		return
	}
	testkit.Pause(pick(c.dice, 5*time.Millisecond, 200*time.Millisecond, 2*time.Second))
}
