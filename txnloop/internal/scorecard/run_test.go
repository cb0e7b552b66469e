package scorecard_test

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

const (
	inputTopic  = "in"
	outputTopic = "out"
	claimLog    = "claims"
	groupName   = "scorecard"
)

// measure runs the workload, and then again with a restart if it has one.
func measure(t *testing.T, w workload) (s scores) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := newRun(t, w)
		heapBefore := liveHeap()
		stop := r.startLoop()
		r.await(r.quarterHandled, "a quarter of the records are handled")
		heapGrowth := max(0, liveHeap()-heapBefore)
		r.await(r.allCommitted, "all records are committed")
		s = r.scores(heapGrowth)
		stop()
		r.verifyOutput()
	})
	if !w.restarts {
		return s
	}
	synctest.Test(t, func(t *testing.T) {
		r := newRun(t, w)
		stop := r.startLoop()
		r.await(r.halfHandled, "half of the records are handled")
		stop()
		stop = r.startLoop()
		r.await(r.allCommitted, "all records are committed")
		stop()
		r.verifyOutput()
		s[repeated] = float64(r.repeats)
	})
	return s
}

// run is one execution of a workload, on a cluster of its own.
type run struct {
	workload

	t       *testing.T
	inputs  []input
	cluster *txntest.Cluster
	dial    dialFunc

	writerTraffic, loopTraffic                         traffic
	started, quarterHandled, halfHandled, allCommitted chan struct{}

	mu                          sync.Mutex
	firstCall                   time.Time
	histories                   []history // by ID
	handled, repeats, committed int
}

// history is what has happened to an input.
type history struct {
	lastPolled, committed time.Time
	isHandled             bool
}

// newRun writes the backlog, and starts the steady input and the reader of the output.
func newRun(t *testing.T, w workload) *run {
	t.Helper()
	r := &run{
		workload: w.withDefaults(), t: t, inputs: w.inputs(),
		started: make(chan struct{}), quarterHandled: make(chan struct{}),
		halfHandled: make(chan struct{}), allCommitted: make(chan struct{}),
	}
	r.histories = make([]history, len(r.inputs))
	r.startCluster()

	writer := r.newKgoClient(
		kgo.WithHooks(&r.writerTraffic), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ManualFlushing(),
		kgo.MaxBufferedRecords(len(r.inputs)), kgo.ProducerBatchMaxBytes(int32(r.batchBytes/r.scale)),
	)
	reader := r.newKgoClient(kgo.ConsumeTopics(outputTopic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	r.dial, _ = reader.OptValue(kgo.Dialer).(dialFunc)
	require.NotNil(t, r.dial)

	var background sync.WaitGroup
	t.Cleanup(background.Wait)
	backlogWritten := make(chan struct{})
	background.Go(func() { r.write(writer, backlogWritten) })
	background.Go(func() { r.readOutput(reader) })
	r.await(backlogWritten, "the backlog is written")
	return r
}

func (r *run) startCluster() {
	opts := []txntest.Opt{
		txntest.InMemory(), txntest.NumBrokers(r.brokers),
		txntest.SeedTopics(int32(r.partitions()), inputTopic), txntest.SeedTopics(1, outputTopic),
	}
	if r.group == shareWithKIP1289 {
		opts = append(opts, txntest.KIP1289(txntest.LocksHeld))
	}
	r.cluster = txntest.NewCluster(r.t, opts...)
	for p := range int32(r.partitions()) { // kfake chooses leaders at random
		require.NoError(r.t, r.cluster.MoveLeader(inputTopic, p, p%int32(r.brokers)))
	}
	if r.group == consumerGroup {
		return
	}
	nc, err := r.cluster.NewClient()
	require.NoError(r.t, err)
	defer nc.Close()
	settings := map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
	require.NoError(r.t, shareconsumer.SetGroupConfig(r.t.Context(), nc, groupName, settings))
	if r.group == shareWithClaims {
		require.NoError(r.t, shareconsumer.CreateClaimLog(r.t.Context(), nc, claimLog, nil))
	}
}

func (r *run) newKgoClient(opts ...kgo.Opt) *kgo.Client {
	cl, err := kgo.NewClient(slices.Concat(r.cluster.Opts(), opts)...)
	require.NoError(r.t, err)
	r.t.Cleanup(cl.Close)
	return cl
}

func (r *run) await(event <-chan struct{}, what string) {
	r.t.Helper()
	select {
	case <-event:
	case <-time.After(10*time.Minute + r.leastTime(r.inputs)):
		r.t.Fatalf("timed out waiting until %s", what)
	}
}

// write writes the backlog, waits for the first call, and then writes each other record when it is due.
func (r *run) write(cl *kgo.Client, backlogWritten chan<- struct{}) {
	ctx, noise := r.t.Context(), rand.NewChaCha8([32]byte{})
	produce := func(id int) {
		cl.Produce(ctx, r.inputs[id].record(id, noise), func(_ *kgo.Record, err error) { assert.NoError(r.t, err) })
	}
	id := 0
	for ; id < len(r.inputs) && r.inputs[id].writtenAt == 0; id++ {
		produce(id)
	}
	assert.NoError(r.t, cl.Flush(ctx))
	close(backlogWritten)
	select {
	case <-r.started:
	case <-ctx.Done():
		return
	}
	for ; id < len(r.inputs); id++ {
		select {
		case <-time.After(time.Until(r.firstCall.Add(r.inputs[id].writtenAt))):
		case <-ctx.Done():
			return
		}
		produce(id)
		_ = cl.Flush(ctx) // the promise gets any error
	}
}

// readOutput notes when the output of each record is committed. The reader has no network delay.
func (r *run) readOutput(cl *kgo.Client) {
	for ctx := r.t.Context(); ctx.Err() == nil; {
		fetches := cl.PollFetches(ctx)
		r.mu.Lock()
		for rec := range fetches.RecordsAll() {
			if h := &r.histories[idOf(rec)]; h.committed.IsZero() {
				h.committed = time.Now()
				if r.committed++; r.committed == len(r.inputs) {
					close(r.allCommitted)
				}
			}
		}
		r.mu.Unlock()
	}
}

// startLoop starts a process with one loop. stop shuts it down cleanly.
func (r *run) startLoop() (stop func()) {
	nc, err := netclient.New(slices.Concat(r.cluster.Opts(), []kgo.Opt{
		kgo.Dialer(withDelay(r.dial, network{r.roundTrip, r.replication})), netclient.WithHooks(&r.loopTraffic, r),
		kgo.WithLogger(kgo.BasicLogger(io.Discard, kgo.LogLevelError, nil)),
	})...)
	require.NoError(r.t, err)
	r.t.Cleanup(nc.Close)
	opts := []txnloop.Opt{txnloop.Members(r.members), txnloop.Concurrency(r.concurrency), txnloop.MaxBufferedBytes(int64(r.bufferBytes()))}
	if r.commitsPastGaps {
		opts = append(opts, txnloop.CommitPastGaps())
	}
	if r.batchWait > 0 {
		opts = append(opts, txnloop.BatchWait(r.batchWait))
	}
	handler := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, rec *kgo.Record) error {
		return r.handle(ctx, tx, []*kgo.Record{rec})
	})
	if r.isBatch {
		handler = r.handle
	}
	loop, err := txnloop.New(nc, r.source(), handler, opts...)
	require.NoError(r.t, err)

	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(r.t, loop.Run(ctx)) })
	stop = func() {
		cancel()
		running.Wait()
		nc.Close()
	}
	r.t.Cleanup(stop)
	return stop
}

func (r *run) bufferBytes() int { return 64 << 20 / r.scale }

func (r *run) source() txnloop.Source {
	topics, responseBytes, partitionBytes := []string{inputTopic}, int32(50<<20/r.scale), int32(1<<20/r.scale)
	if r.group == consumerGroup {
		return txnloop.ConsumerGroup(groupName, topics, kgo.FetchMaxBytes(responseBytes), kgo.FetchMaxPartitionBytes(partitionBytes))
	}
	opts := []shareconsumer.Opt{shareconsumer.MaxBytes(responseBytes)}
	if r.group == shareWithClaims {
		opts = append(opts, shareconsumer.ClaimLog(claimLog))
	}
	return txnloop.ShareGroup(groupName, topics, opts...)
}

func (r *run) OnFetchRecordUnbuffered(rec *kgo.Record, polled bool) {
	if polled && rec.Topic == inputTopic {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.histories[idOf(rec)].lastPolled = time.Now()
	}
}

var errOutage = txnloop.Retriable(errors.New("the tenant's service is down"))

// handle takes the time of the records, and writes the ID of each to the output.
func (r *run) handle(ctx context.Context, tx *txnloop.Tx, records []*kgo.Record) error {
	elapsed, duration, fails := r.sinceFirstCall(), r.callCost, false
	for _, rec := range records {
		t := r.inputs[idOf(rec)].tenant
		duration, fails = duration+t.call, fails || elapsed < t.failsUntil
	}
	time.Sleep(duration) // the bubble's clock
	if fails {
		return errOutage
	}
	for _, rec := range records {
		r.countHandled(idOf(rec))
		tx.Produce(ctx, &kgo.Record{Topic: outputTopic, Value: rec.Value[:idBytes]}, nil)
	}
	return nil
}

// sinceFirstCall starts the workload's clock if this is the first call.
func (r *run) sinceFirstCall() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.firstCall.IsZero() {
		r.firstCall = time.Now()
		close(r.started)
	}
	return time.Since(r.firstCall)
}

func (r *run) countHandled(id int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.histories[id].isHandled {
		r.repeats++
		return
	}
	r.histories[id].isHandled = true
	r.handled++
	switch r.handled {
	case len(r.inputs) / 4:
		close(r.quarterHandled)
	case len(r.inputs) / 2:
		close(r.halfHandled)
	}
}

// verifyOutput checks that each input was committed exactly once, and in the order of its chain.
func (r *run) verifyOutput() {
	r.t.Helper()
	output, err := r.cluster.ReadCommitted(r.t.Context(), outputTopic)
	require.NoError(r.t, err)
	commits, latest := make([]int, len(r.inputs)), make(map[chain]int)
	for _, rec := range output {
		id := idOf(rec)
		commits[id]++
		if c, isOrdered := r.chainOf(r.inputs[id]); isOrdered {
			if id < latest[c] {
				r.t.Fatalf("record %d was committed after record %d, both of %+v", id, latest[c], c)
			}
			latest[c] = id
		}
	}
	for id, n := range commits {
		if n != 1 {
			r.t.Fatalf("record %d was committed %d times", id, n)
		}
	}
}
