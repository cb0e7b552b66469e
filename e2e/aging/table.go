package aging

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/netclient"
)

// table is the workload of one table: it writes the inputs, restarts the loop, and checks the outputs.
type table struct {
	tableSpec

	r         *run
	history   *history
	inputs    *rand.Rand
	restarts  *rand.Rand
	processes int // how many have started

	mu       sync.Mutex
	storedAt map[int64]time.Time // when Kafka had acknowledged each input
}

func (r *run) newTable(spec tableSpec) *table {
	t := &table{tableSpec: spec, r: r, history: newHistory(), inputs: r.newRand(), restarts: r.newRand()}
	t.storedAt = make(map[int64]time.Time)
	r.report.Tables[spec.name] = new(TableReport)
	return t
}

func (t *table) input() string     { return t.name + "-input" }
func (t *table) output() string    { return t.name + "-output" }
func (t *table) changelog() string { return t.name + "-changelog" }

func (t *table) count(change func(*TableReport)) {
	t.r.count(func(report *Report) { change(report.Tables[t.name]) })
}

func (t *table) setUp(ctx context.Context) error {
	if err := t.r.cluster.CreateTopic(ctx, t.input(), t.partitions); err != nil {
		return err
	}
	if err := t.r.cluster.CreateTopic(ctx, t.output(), 1); err != nil {
		return err
	}
	nc, err := netclient.New(t.r.cluster.Opts()...)
	if err != nil {
		return err
	}
	defer nc.Close()
	if err := t.values(false).CreateChangelog(ctx, nc, t.input()); err != nil {
		return err
	}
	return t.r.configure(ctx, t.changelog(), t.cleanup)
}

func (t *table) run(ctx context.Context) error {
	err := whileRunning(ctx, t.checkOutputs, func(ctx context.Context) error {
		running, runningCtx := errgroup.WithContext(ctx)
		running.Go(func() error { return t.r.repeat(runningCtx, tick, t.writeRandomInputs) })
		running.Go(func() error { return t.restartUntilOver(runningCtx) })
		if err := running.Wait(); err != nil {
			return err
		}
		return t.readAllKeys(ctx)
	})
	if err != nil {
		return fmt.Errorf("table %s: %w", t.name, err)
	}
	return nil
}

func (t *table) writeRandomInputs(ctx context.Context) error {
	operations := []operation{opSet, opSet, opSet, opSet, opSet, opSet, opSet, opGet, opGet, opDelete}
	var records []*kgo.Record
	for range t.inputsPerTick {
		keys := t.keys
		if t.inputs.IntN(2) == 0 {
			keys = t.hotKeys
		}
		key := t.inputs.IntN(keys)
		op := operations[t.inputs.IntN(len(operations))]
		records = append(records, t.newInput(key, op))
	}
	return t.writeInputs(ctx, records)
}

// writeInputs writes the inputs that have the last sequence numbers.
func (t *table) writeInputs(ctx context.Context, records []*kgo.Record) error {
	if err := t.r.client.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return err
	}
	last := t.history.lastIssued()
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range int64(len(records)) {
		t.storedAt[last-i] = time.Now()
	}
	return nil
}

// storedBy returns a time by which the input of a call was in its topic.
func (t *table) storedBy(c call) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	if at, isAcknowledged := t.storedAt[c.Input.Seq]; isAcknowledged && at.Before(c.Ended) {
		return at
	}
	return c.Ended
}

// readAllKeys has a last process read each key, and waits until every input has its output.
func (t *table) readAllKeys(ctx context.Context) error {
	var records []*kgo.Record
	for key := range t.keys {
		records = append(records, t.newInput(key, opGet))
	}
	if err := t.writeInputs(ctx, records); err != nil {
		return err
	}
	return t.operate(ctx, func(ctx context.Context) error {
		return t.history.awaitSettled(ctx, t.history.lastIssued())
	})
}

func (t *table) newInput(key int, op operation) *kgo.Record {
	value, _ := json.Marshal(input{Seq: t.history.issue(), Op: op}) // an input always encodes
	return &kgo.Record{Topic: t.input(), Key: []byte(keyName(key)), Value: value}
}

func keyName(key int) string { return fmt.Sprint("key-", key) }

// checkOutputs compares each committed call with the model, until ctx is done.
func (t *table) checkOutputs(ctx context.Context) error {
	consumer, err := kgo.NewClient(append(t.r.cluster.Opts(),
		kgo.DisableClientMetrics(),
		kgo.ConsumeTopics(t.output()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.FetchMaxWait(time.Second),
	)...)
	if err != nil {
		return err
	}
	defer consumer.Close()
	m := newModel(t.expiry, t.cleanup.retention)
	for {
		fetches := consumer.PollFetches(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err := fetches.Err(); err != nil {
			return err
		}
		for _, record := range fetches.Records() {
			var c call
			if err := json.Unmarshal(record.Value, &c); err != nil {
				return err
			}
			t.checkCall(m, c)
		}
	}
}

func (t *table) checkCall(m *model, c call) {
	c.Stored = t.storedBy(c)
	if kind, err := m.apply(c); err != nil {
		t.r.violatef("table %s: %v", t.name, err)
	} else {
		t.count(func(report *TableReport) { report.addRead(kind) })
	}
	if c.Input.Op != opGet {
		t.history.record(c.Key, write{seq: c.Input.Seq, isDelete: c.Input.Op == opDelete})
	}
	t.history.settle(c.Input.Seq)
}
