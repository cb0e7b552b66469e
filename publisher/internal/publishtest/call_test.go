package publishtest_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// flaw is what is wrong with one of a call's records.
type flaw string

const (
	noFlaw       flaw = ""
	nilRecord    flaw = "nil record"
	illegalTopic flaw = "illegal topic name"
	oversized    flaw = "oversized record"
	rejected     flaw = "rejected record"
	missingTopic flaw = "missing topic"
	hookPanic    flaw = "panicking hook"
)

// call is one call of Publish, and what came of it.
type call struct {
	process     *process
	caller      string
	name        string
	flaw        flaw
	cancelAfter time.Duration // 0 means never
	overwrites  bool          // the caller reuses the records' memory as soon as Publish has returned
	records     []*kgo.Record
	contents    []string // of the records before the call

	began, ended  time.Time
	before, after phase // of the process
	err           error
	panicValue    any
	wasCanceled   bool
	positions     []position // as Publish has left them in the records
	leftAs        []string   // the records as the caller has left them
}

func (c *call) String() string {
	return fmt.Sprintf("call %s (%s to %s, flaw %q, canceled %t, panic %v, error %v)",
		c.name, c.began.Format(clockLayout), c.ended.Format(clockLayout), c.flaw, c.wasCanceled, c.panicValue, c.err)
}

func (c *call) hasSucceeded() bool { return c.err == nil && c.panicValue == nil }

// position holds the fields of a record that Publish sets.
type position struct {
	topic     string
	partition int32
	offset    int64
	millis    int64
}

func positionOf(r *kgo.Record) position {
	return position{r.Topic, r.Partition, r.Offset, r.Timestamp.UnixMilli()}
}

// contentOf returns what must reach a consumer unchanged. It is unique within a seed.
func (p *plan) contentOf(r *kgo.Record) string {
	topic := r.Topic
	if topic == "" {
		topic = topics[0]
	}
	if p.ChoosesPartition {
		topic = fmt.Sprint(topic, "/", r.Partition)
	}
	return fmt.Sprintf("%s %q %q %q", topic, r.Key, r.Value, r.Headers)
}

// snapshot returns the current state of the call's records.
func (c *call) snapshot() (states []string) {
	for _, r := range c.records {
		if r != nil {
			states = append(states, fmt.Sprintf("%v %s %s %s", positionOf(r), r.Key, r.Value, r.Headers))
		}
	}
	return states
}

// plainCall returns a good call with one record. All such calls write to the same partition.
func plainCall(name string) *call {
	return &call{caller: name, name: name, records: []*kgo.Record{kgo.KeyStringRecord("key", name)}}
}

func (p *plan) drawCall(rng *rand.Rand, caller, name string) *call {
	c := &call{caller: caller, name: name, overwrites: chance(rng, 70)}
	for i := range pick(rng, 1, 2, 2, 3, 5) {
		c.records = append(c.records, &kgo.Record{
			Topic:     pick(rng, "", topics[0], topics[1], topics[1]),
			Partition: rng.Int32N(partitions),
			Key:       pick(rng, nil, fmt.Append(nil, rng.IntN(10)), []byte(caller)),
			Value:     fmt.Append(nil, name, "#", i, strings.Repeat(".", pick(rng, 0, 0, 0, 200))),
			Headers:   []kgo.RecordHeader{{Key: "call", Value: []byte(name)}},
		})
	}
	if chance(rng, p.CancelPercent) {
		c.cancelAfter = 1 + upTo(rng, pick(rng, 2*p.Latency, 10*p.Latency, 2*time.Second))
	}
	if chance(rng, p.FlawPercent) {
		c.flaw = pick(rng, nilRecord, illegalTopic, oversized, rejected, rejected, missingTopic, hookPanic)
		c.spoil(rng.IntN(len(c.records)))
	}
	return c
}

// spoil gives record i the call's flaw.
func (c *call) spoil(i int) {
	r := c.records[i]
	switch c.flaw {
	case nilRecord:
		c.records[i] = nil
	case illegalTopic:
		r.Topic = strings.Repeat("t", 250)
	case oversized:
		r.Key = []byte(strings.Repeat("k", maxBatchBytes))
	case rejected:
		r.Timestamp = time.Now().Add(24 * time.Hour)
	case missingTopic:
		r.Topic = "missing"
	case hookPanic:
		r.Headers[0].Key = string(hookPanic)
	case noFlaw:
	}
}

// panickingHook panics with the name of the call for each record with the flaw hookPanic.
type panickingHook struct{}

func (panickingHook) OnProduceRecordBuffered(r *kgo.Record) {
	for _, header := range r.Headers {
		if header.Key == string(hookPanic) {
			panic(string(header.Value))
		}
	}
}

// publish makes the call, and adds it to the world's history.
func (p *process) publish(c *call) {
	c.process = p
	for _, r := range c.records {
		if r != nil {
			c.contents = append(c.contents, p.plan.contentOf(r))
		}
	}
	p.invoke(c)
	for _, r := range c.records {
		if r == nil {
			continue
		}
		c.positions = append(c.positions, positionOf(r))
		if c.overwrites {
			overwrite(r)
		}
	}
	c.leftAs = c.snapshot()
	p.remember(c)
}

func (p *process) invoke(c *call) {
	ctx, cancel := context.WithCancel(p.Context())
	defer cancel()
	if c.cancelAfter > 0 {
		timer := time.AfterFunc(c.cancelAfter, cancel)
		defer timer.Stop()
	}
	c.began = time.Now()
	c.before = phase(p.phase.Load())
	defer func() {
		c.panicValue = recover()
		c.ended = time.Now()
		c.after = phase(p.phase.Load())
		c.wasCanceled = ctx.Err() != nil
	}()
	c.err = p.pub.Publish(ctx, c.records...)
}

func overwrite(r *kgo.Record) {
	clear(r.Key)
	clear(r.Value)
	for _, header := range r.Headers {
		clear(header.Value)
	}
	clear(r.Headers)
	*r = kgo.Record{Topic: topics[1], Value: []byte("overwritten"), Offset: -7}
}
