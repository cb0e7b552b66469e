package randomtest_test

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

// wrapping is how the handler is passed to New.
type wrapping string

const (
	batches     wrapping = "batches"
	each        wrapping = "Each"
	wrappedEach wrapping = "wrapped Each"
)

// style is how the handler produces the results of a record.
type style int

const (
	plainly style = iota
	withPromise
	fromGoroutine
	withOwnContext // which it cancels immediately
	byForwarding   // the last result is the record itself
	reusingMemory  // it overwrites the record and its bytes after Produce
)

// call is one call of the handler. Every result names its call, so the output shows which were committed.
type call struct {
	*process

	number int // calls are numbered as they begin
	tx     *txnloop.Tx

	// These are guarded by world.mu.
	handled       []*input
	isDoomed      bool   // it has failed or is a probe
	failed        *input // the record at which Each has failed; those before it may be committed
	hasOverflowed bool
	promises      []*promise
	participants  []*participant
}

// result is the value of an output record.
type result struct{ input, index, call int }

const resultFormat = "result %d.%d of call %d"

func (r result) String() string { return fmt.Sprintf(resultFormat, r.input, r.index, r.call) }

// promise has the errors with which the promise of a result was called.
type promise struct {
	of        result
	errs      []error
	partition int32
	offset    int64
}

func (p *process) handler() txnloop.Handler {
	handleOne := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error { return p.callOf(tx).handle(ctx, r) }
	if p.wrap == each {
		return use(p.seen, txnloop.Each)(handleOne)
	}
	return func(ctx context.Context, tx *txnloop.Tx, records []*kgo.Record) error {
		c := p.callOf(tx)
		if len(records) == 0 || len(records) > p.maxRecords || p.isConcurrent && len(records) > 1 {
			p.errorf("call %d has %d records", c.number, len(records))
		}
		if p.wrap == wrappedEach {
			err := txnloop.Each(handleOne)(ctx, tx, records)
			c.update(func() { c.isDoomed = c.isDoomed || err != nil })
			return err
		}
		for _, r := range records {
			if err := c.handle(ctx, r); err != nil {
				return err
			}
		}
		return nil
	}
}

func (p *process) callOf(tx *txnloop.Tx) *call {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.callsByTx[tx]
	if c != nil {
		return c
	}
	c = &call{process: p, number: len(p.calls), tx: tx, isDoomed: use(p.seen, tx.IsProbe)()}
	p.calls, p.callsByTx[tx] = append(p.calls, c), c
	if c.isDoomed {
		p.seen.add(probed)
	}
	p.checkStart(c)
	return c
}

func (c *call) handle(ctx context.Context, r *kgo.Record) error {
	in, err := c.inputOf(r)
	if err != nil {
		c.errorf("call %d: %v", c.number, err)
		return nil
	}
	var try int
	c.update(func() { in.tries++; try, c.handled = in.tries, append(c.handled, in) })
	c.logf("call %d: record %d (%s/%d@%d), try %d, probe %v", c.number, in.id, r.Topic, r.Partition, r.Offset, try, c.tx.IsProbe())
	if attempt := use(c.seen, c.tx.Attempt)(r); attempt < 1 || attempt > try {
		c.errorf("call %d: Attempt is %d in try %d of %v", c.number, attempt, try, in)
	}
	if count := use(c.seen, c.tx.DeliveryCount)(r); (count > 0) != c.kind.share && !c.tx.IsProbe() {
		c.errorf("call %d: DeliveryCount is %d for %v", c.number, count, in)
	}

	if earlier := c.overtakenBy(in); c.keepsOrder && len(earlier) > 0 {
		c.errorf("call %d: %v has overtaken %v", c.number, in, earlier)
	}

	succeeded := false // also after a panic
	defer func() {
		c.update(func() { in.hasSucceeded = in.hasSucceeded || succeeded })
		if !succeeded {
			c.failRecord()
		}
	}()
	var read value
	if c.table != nil {
		if read, err = c.readValue(in, r); err != nil {
			c.logf("call %d: %v", c.number, err)
			return err // as a user would, and the loop must not blame the record
		}
	}
	if err := c.writeResults(ctx, in, r, try, read); err != nil {
		c.logf("call %d: %v", c.number, err)
		return txnloop.Retriable(err) // the record is not at fault
	}
	if tr := in.trouble; tr != nil && (in.isBad || try <= max(1, tr.tries)) {
		c.logf("call %d: %s (bad: %v)", c.number, tr.name, in.isBad)
		c.seen.add(tr.name)
		err = tr.cause(ctx, c, r)
	}
	succeeded = err == nil
	return err
}

// overtakenBy returns the earlier records with the key of in for which the handler has not succeeded. Unlike
// checkCallOrder, it also covers the calls that are not committed, such as probes.
func (w *world) overtakenBy(in *input) (overtaken []*input) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, earlier := range w.inputs[:in.id] {
		a, b := earlier.record, in.record
		hasSameKey := a.Key != nil && b.Key != nil && bytes.Equal(a.Key, b.Key)
		mustPrecede := a.Topic == b.Topic && a.Partition == b.Partition && hasSameKey
		if mustPrecede && !earlier.hasSucceeded && !earlier.needsLetter() {
			overtaken = append(overtaken, earlier)
		}
	}
	return overtaken
}

// writeResults does the work for a record, whose key had the value read.
func (c *call) writeResults(ctx context.Context, in *input, r *kgo.Record, try int, read value) error {
	if !wait.Sleep(ctx, in.work) {
		return context.Cause(ctx)
	}
	if c.table != nil {
		c.writeValue(in, r, read)
	}
	if in.overflows && (try == 1 || try == 2 && c.isConcurrent) {
		c.overflow(ctx, try)
	}
	for i := range in.results + 1 {
		if i == in.enlistAt {
			if err := c.enlist(txnsession.Phase(in.id%3), nil); err != nil {
				return err
			}
		}
		if i < in.results {
			c.produce(ctx, in, r, result{in.id, i, c.number}, read)
		}
	}
	return nil
}

func (c *call) produce(ctx context.Context, in *input, r *kgo.Record, res result, read value) {
	out := &kgo.Record{Key: r.Key}
	if in.style == byForwarding && res.index == in.results-1 && in.trouble == nil {
		out = r
	}
	out.Topic, out.Value = outputTopic, []byte(res.String())
	if c.table != nil {
		out.Headers = []kgo.RecordHeader{{Key: readHeader, Value: []byte(read)}}
	}
	if c.defaultTopic != "" {
		out.Topic = ""
	}
	produce := use(c.seen, c.tx.Produce)
	switch in.style {
	case withPromise:
		p := &promise{of: res}
		c.update(func() { c.promises = append(c.promises, p) })
		produce(ctx, out, func(got *kgo.Record, err error) {
			if got != out {
				c.errorf("the promise of %v gets another record than Produce did", res)
			}
			c.update(func() { p.errs, p.partition, p.offset = append(p.errs, err), got.Partition, got.Offset })
		})
	case fromGoroutine:
		var wg sync.WaitGroup
		wg.Go(func() { produce(ctx, out, nil) })
		wg.Wait()
	case withOwnContext:
		ctx, cancel := context.WithCancel(ctx)
		produce(ctx, out, nil)
		cancel()
	case reusingMemory:
		out.Key = bytes.Clone(out.Key)
		produce(ctx, out, nil)
		clear(out.Key)
		clear(out.Value)
		*out = kgo.Record{}
	default:
		produce(ctx, out, nil)
	}
}

var bulk = make([]byte, 900<<10)

// overflow produces more than a call can hold. The call then joins its transaction or, under
// Concurrency, is repeated in one of its own.
func (c *call) overflow(ctx context.Context, try int) {
	c.seen.add(outputOverflowed)
	c.update(func() { c.hasOverflowed = true })
	if c.isConcurrent && try == 1 {
		c.doom()
	}
	for range 64<<20/len(bulk) + 1 {
		c.tx.Produce(ctx, &kgo.Record{Topic: bulkTopic, Value: bulk}, nil)
	}
	wait.Sleep(ctx, time.Millisecond) // a call that returns immediately does not join
}

// participant records what the transaction of its call tells it.
type participant struct {
	*call

	flushErr error
	// These are guarded by world.mu.
	flushed  bool
	verdicts []txnsession.Verdict
}

func (c *call) enlist(phase txnsession.Phase, flushErr error) error {
	p := &participant{call: c, flushErr: flushErr}
	_, err := use(c.seen, c.tx.Enlist)(p, phase)
	if err == nil {
		c.update(func() { c.participants = append(c.participants, p) })
	}
	return err
}

func (p *participant) Flush(context.Context) error {
	p.update(func() { p.flushed = true })
	return p.flushErr
}

func (*participant) Discard(context.Context) error { return nil }

func (p *participant) Settle(v txnsession.Verdict) {
	p.logf("call %d: verdict %v", p.number, v)
	p.seen.add(fmt.Sprint("verdict ", v))
	p.update(func() { p.verdicts = append(p.verdicts, v) })
}
