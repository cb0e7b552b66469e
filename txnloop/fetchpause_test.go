package txnloop_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// steadyRun is a loop on a simulated clock, whose fetches take fetchTakes and whose commits take 70 ms.
type steadyRun struct {
	hasOutput bool
	opts      []txnloop.Opt
	interval  time.Duration // between two records
	records   int
	burst     int // how many further records arrive together at the end

	waits   []time.Duration // from each record's arrival to its call
	fetches int
}

const (
	fetchTakes = 2 * time.Millisecond
	// twoPauses is the delay that the manual and BatchWait's comment allow for.
	twoPauses = 60 * time.Millisecond
)

func (r *steadyRun) run(t *testing.T) *steadyRun {
	t.Helper()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		for key, delay := range map[kmsg.Key]time.Duration{kmsg.Fetch: fetchTakes, kmsg.TxnOffsetCommit: 45 * time.Millisecond, kmsg.EndTxn: 25 * time.Millisecond} {
			e.Cluster.Inject(txntest.Fault{Key: int16(key), Node: txntest.AnyNode, Times: -1, Action: txntest.Delay, Delay: delay})
		}
		var running sync.WaitGroup
		defer running.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("g", []string{"orders"}), txnloop.Each(r.handle), r.opts...)
		require.NoError(t, err)
		running.Go(func() { _ = loop.Run(ctx) }) // after a failure, records are missing
		input := e.Kgo(kgo.ProducerLinger(0))
		bubble.Pass(5 * time.Second)

		before := e.Cluster.Requests(int16(kmsg.Fetch))
		for n := range r.records + r.burst {
			input.Produce(ctx, bubble.Order(fmt.Sprint(n)), nil)
			if n < r.records {
				bubble.Pass(r.interval)
			}
		}
		r.fetches = e.Cluster.Requests(int16(kmsg.Fetch)) - before
		bubble.Pass(3 * time.Second)
	}, txntest.NumBrokers(1))
	require.Len(t, r.waits, r.records+r.burst)
	return r
}

func (r *steadyRun) handle(ctx context.Context, tx *txnloop.Tx, order *kgo.Record) error {
	r.waits = append(r.waits, time.Since(order.Timestamp))
	if r.hasOutput {
		tx.Produce(ctx, &kgo.Record{Topic: "bills"}, nil)
	}
	return nil
}

// longestWait leaves out the first half of the records, which includes the loop's first commit.
func (r *steadyRun) longestWait() time.Duration { return slices.Max(r.waits[len(r.waits)/2:]) }

func TestOnlyALoopWithOutputPausesDuringCommits(t *testing.T) {
	t.Parallel()
	without := (&steadyRun{interval: time.Millisecond, records: 1000}).run(t)
	require.LessOrEqual(t, without.longestWait(), 3*fetchTakes)

	with := (&steadyRun{interval: time.Millisecond, records: 1000, hasOutput: true}).run(t)
	require.LessOrEqual(t, with.longestWait(), twoPauses+3*fetchTakes)
	require.Less(t, with.fetches, without.fetches*2/3)
}

// docs/performance.md advises a BatchWait that is longer than a commit.
func TestBatchWaitSavesFetchesOnlyIfItIsLongerThanACommit(t *testing.T) {
	t.Parallel()
	fetches := func(opts ...txnloop.Opt) int {
		return (&steadyRun{interval: time.Millisecond, records: 1500, hasOutput: true, opts: opts}).run(t).fetches
	}
	byDefault := fetches()
	require.Less(t, fetches(txnloop.BatchWait(300*time.Millisecond)), byDefault/2)
	require.Greater(t, fetches(txnloop.BatchWait(10*time.Millisecond)), byDefault)
}

func TestBurstThatFillsAWaitingCallIsAtMostTwoPausesLate(t *testing.T) {
	t.Parallel()
	for records := 40; records < 46; records++ { // the burst meets each part of a pause
		r := (&steadyRun{interval: 5 * time.Millisecond, records: records, burst: 600, opts: []txnloop.Opt{txnloop.BatchWait(time.Second)}}).run(t)
		require.LessOrEqual(t, r.waits[records], twoPauses+3*fetchTakes)
	}
}
