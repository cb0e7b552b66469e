package calltest_test

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txntest"
)

func TestRandomRedos(t *testing.T) {
	runSeeds(t, misuseSeeds, func(t *testing.T, seed uint64, seen *coverage) {
		t.Helper()
		seen.require(callPoolPrepare, callRedo)
		r := newRedos(t, newDice(seed, seen))
		r.race()
		r.finish()
		r.check(r.shutDown())
	})
}

// pastTimeout is when a transaction has certainly timed out. The coordinator looks every 10 s.
const pastTimeout = handOffTimeout + 11*time.Second

// redos is a seed in which writers save batches and keep no input, while two committers commit or redo them.
// All processes run concurrently.
type redos struct {
	*scene
	version    int16
	partitions int
	latency    time.Duration

	store    *textStore
	neighbor *kgo.Client // writes between the records of a batch, without a transaction

	writers atomic.Int32 // that have batches left to write
	isCalm  atomic.Bool  // no process dies, stalls or makes a mistake
}

func newRedos(t *testing.T, d *dice) *redos {
	t.Helper()
	r := &redos{
		version: pick[int16](d, 0, 2), partitions: pick(d, 1, 2), latency: pick(d, 0, time.Millisecond, 5*time.Millisecond),
		store: new(textStore),
	}
	r.scene = newScene(t, d, txntest.NumBrokers(pick(d, 1, 1, 3)),
		txntest.SeedTopics(int32(r.partitions), topics...), txntest.TransactionVersion(r.version))
	r.tell(fmt.Sprint("transaction version ", r.version, ", latency ", r.latency))
	r.note("a seed", true)

	var err error
	r.neighbor, err = kgo.NewClient(append(r.cluster.Opts(), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0))...)
	require.NoError(t, err)
	t.Cleanup(r.neighbor.Close)
	return r
}

// note requires a situation under each transaction version.
func (r *redos) note(situation string, happened bool) bool {
	return r.seen.note(fmt.Sprint("transaction version ", r.version, ": ", situation), happened)
}

// errs is like sometimes, until the calm begins.
func (r *redos) errs(habit string, n int) bool { return !r.isCalm.Load() && r.sometimes(habit, n) }

// race runs the writers and both committers to their end. It may leave batches uncommitted.
func (r *redos) race() {
	var running sync.WaitGroup
	for i := range 1 + r.intN(2) {
		r.writers.Add(1)
		running.Go(func() {
			defer r.writers.Add(-1)
			r.runWriter(fmt.Sprint("writer", i))
		})
	}
	for _, prefix := range []string{"committer0", pick(r.dice, "committer0", "committer1", "committer1")} {
		running.Go(func() { r.runCommitter(prefix) })
	}
	if r.sometimes("the markers are late", 2) {
		testkit.Pause(r.upTo(pick(r.dice, 3*time.Second, pastTimeout)))
		resume := r.cluster.StallMarkers()
		testkit.Pause(r.upTo(10 * time.Second))
		resume()
	}
	running.Wait()
}

// finish lets a committer that meets no fault commit what is left.
func (r *redos) finish() {
	r.isCalm.Store(true)
	c := r.newRedoCommitter("finisher")
	for _, b := range r.store.pending() {
		require.NoError(r, c.deliver(b), "stuck: %s", b.name)
	}
	require.Empty(r, r.store.pending())
}

// shutDown ends every transaction, and returns what a read_committed consumer sees then.
func (r *redos) shutDown() (committed []*kgo.Record) {
	for _, p := range r.processes {
		p.kill()
	}
	r.cluster.Advance(2 * handOffTimeout)
	testkit.Pause(time.Second) // for the markers
	for _, topic := range topics {
		records, err := r.cluster.ReadCommitted(r.Context(), topic)
		require.NoError(r, err)
		committed = append(committed, records...)
	}
	return committed
}
