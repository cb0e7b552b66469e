package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"runtime/pprof"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/report"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

const (
	keys         = 10_000
	callTime     = 10 * time.Millisecond
	catchUpLimit = 10 * time.Minute
	// The heap is measured after 1, 2, 4 and so on seconds of a phase, and at this interval.
	heapEvery = 30
)

var errDown = errors.New("database: connection refused")

type result struct {
	records         int
	failedCalls     int64
	outage, catchUp phase
}

type phase struct {
	heap      int64 // the peak
	cpu, took time.Duration
}

// simulate runs one outage. It must be called in a synctest bubble.
func simulate(t *testing.T, cfg config) (r result) {
	t.Helper()
	ctx := t.Context()
	c := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(int32(cfg.partitions), "in"), txntest.SeedTopics(1, "out", "dead"))
	// Compression would let a fetch hold more than FetchMaxBytes.
	in, err := kgo.NewClient(append(c.Opts(), kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerBatchMaxBytes(int32(cfg.size)+64<<10))...)
	check(t, err)
	defer in.Close()
	write := func(n int) {
		var written kgo.FirstErrPromise
		for range n {
			value := make([]byte, cfg.size)
			binary.BigEndian.PutUint64(value, uint64(r.records))
			in.Produce(ctx, &kgo.Record{Topic: "in", Key: []byte(strconv.Itoa(r.records % keys)), Value: value}, written.Promise())
			r.records++
		}
		check(t, errors.Join(in.Flush(ctx), written.Err()))
	}
	write(cfg.backlog)
	baseline := liveHeap()

	nc, err := c.NewClient(kgo.WithLogger(kgo.BasicLogger(io.Discard, kgo.LogLevelError, nil)))
	check(t, err)
	defer nc.Close()
	var recovered atomic.Bool
	var failedCalls atomic.Int64
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("g", []string{"in"}), func(ctx context.Context, tx *txnloop.Tx, records []*kgo.Record) error {
		time.Sleep(callTime) //nolint:forbidigo // the simulated work
		if !recovered.Load() {
			failedCalls.Add(1)
			return errDown
		}
		for _, r := range records {
			// Only the number is written, which keeps the cluster small.
			tx.Produce(ctx, &kgo.Record{Topic: "out", Value: bytes.Clone(r.Value[:8])}, nil)
		}
		return nil
	}, txnloop.Concurrency(cfg.concurrency), txnloop.DeadLetters("dead"))
	check(t, err)
	runCtx, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() {
		if err := loop.Run(runCtx); err != nil {
			t.Error(err)
		}
	})

	r.outage = watch(baseline, func(elapsed time.Duration) bool {
		write(cfg.rate)
		return elapsed >= cfg.outage()
	})
	if cfg.heapProfile != "" {
		var profile bytes.Buffer
		check(t, pprof.WriteHeapProfile(&profile))
		check(t, os.WriteFile(cfg.heapProfile, profile.Bytes(), 0o600))
	}
	recovered.Store(true)
	r.catchUp = watch(baseline, func(elapsed time.Duration) bool {
		return loop.Stats().Records >= int64(r.records) || elapsed >= catchUpLimit
	})
	stop()
	running.Wait()
	r.failedCalls = failedCalls.Load()
	out, err := c.ReadCommitted(ctx, "out")
	check(t, err)
	verify(t, out, r.records)
	return r
}

// watch calls step once per second until it returns true. The CPU time is that of the whole process,
// except for measuring the heap.
func watch(baseline int64, step func(elapsed time.Duration) bool) (p phase) {
	began := time.Now()
	for second, done := 1, false; !done; second++ {
		run := report.Begin()
		time.Sleep(time.Second) //nolint:forbidigo // advances the simulated clock
		done = step(time.Since(began))
		synctest.Wait()
		p.cpu += run.Usage().CPU
		if isPowerOfTwo := second&(second-1) == 0; isPowerOfTwo || second%heapEvery == 0 || done {
			p.heap = max(p.heap, liveHeap()-baseline)
		}
	}
	p.took = time.Since(began)
	return p
}

// verify checks that out has each of n inputs once, with each key in order.
func verify(t *testing.T, out []*kgo.Record, n int) {
	t.Helper()
	if len(out) != n {
		t.Fatalf("the output has %d records, but the input has %d", len(out), n)
	}
	var seen [keys]int
	for _, r := range out {
		got := int(binary.BigEndian.Uint64(r.Value))
		key := got % keys
		if want := seen[key]*keys + key; got != want {
			t.Fatalf("key %d has input %d where %d belongs", key, got, want)
		}
		seen[key]++
	}
}
