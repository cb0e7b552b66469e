package writer_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

func TestCommittedRecordsAreWrittenInOrder(t *testing.T) {
	r := newRig(t)
	for round := range 3 {
		tx := r.begin()
		p := &promised{r: r}
		for i, v := range numbered(fmt.Sprintf("r%d-", round), 100) {
			p.produce(int32(i%3), v)
		}
		r.commit()
		p.require(100, nil)
		for _, rc := range p.records {
			require.EqualValues(t, 7, rc.ProducerID)
			require.EqualValues(t, 1+round, rc.ProducerEpoch)
			require.True(t, rc.Attrs.IsTransactional())
			require.EqualValues(t, -1, rc.LeaderEpoch)
			require.Equal(t, r.brokers.values("t", rc.Partition)[rc.Offset], string(rc.Value))
		}
		require.Empty(t, tx.failures())
		require.NotEmpty(t, tx.wrote)
	}
	require.Zero(t, r.src.Records())
	require.Zero(t, r.src.Bytes())
}

// hookLog notes what hooks are called with.
type hookLog struct {
	mu      sync.Mutex
	events  []string
	batches []kgo.ProduceBatchMetrics
}

func (h *hookLog) notef(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.events = append(h.events, fmt.Sprintf(format, args...))
}

func (h *hookLog) OnProduceRecordBuffered(r *kgo.Record) {
	h.notef("buffered %s", r.Value)
	r.Value = append(r.Value, '!') // as an interceptor does
}

func (h *hookLog) OnProduceRecordPartitioned(r *kgo.Record, leader int32) {
	h.notef("partitioned %s %d@%d", r.Value, r.Partition, leader)
}

func (h *hookLog) OnProduceRecordUnbuffered(r *kgo.Record, err error) {
	h.notef("unbuffered %s %v", r.Value, err == nil)
}

func (h *hookLog) OnProduceBatchWritten(broker kgo.BrokerMetadata, topic string, p int32, m kgo.ProduceBatchMetrics) {
	h.notef("written %s %s/%d %d", broker.Host, topic, p, m.NumRecords)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.batches = append(h.batches, m)
}

func TestHooksAreCalledAsInKgo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hooks := &hookLog{}
		r := newRig(t, func(r *rig, _ *writer.Options) { r.cluster.hooks = []kgo.Hook{hooks, "not a hook of ours"} })
		r.begin()
		r.src.Produce(bg, rec(1, "a"), func(rc *kgo.Record, _ error) { hooks.notef("promise %s", rc.Value) }, true)
		r.commit()
		r.produce(0, "b")
		synctest.Wait()
		require.Equal(t, []string{
			"buffered a", "partitioned a! 1@2", "written host2 t/1 1", "unbuffered a! true", "promise a!",
			"buffered b", "unbuffered b! false",
		}, hooks.events)
		require.Equal(t, []string{"a!"}, r.brokers.values("t", 1))
	})
}

func TestDefaultTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.cluster.set("u", 2, 1)
		r.brokers.names[topicID(2)] = "u"
		r.begin()
		p := &promised{r: r}
		some := r.w.Source(writer.SourceOptions{Topic: "u"})
		some.Produce(bg, &kgo.Record{Value: []byte("a")}, p.promise, true)
		some.Produce(bg, &kgo.Record{Topic: "t", Value: []byte("b")}, p.promise, true)
		always := r.w.Source(writer.SourceOptions{Topic: "u", TopicAlways: true})
		always.Produce(bg, &kgo.Record{Topic: "t", Value: []byte("c")}, p.promise, true)
		r.commit()
		p.require(3, nil)
		require.Equal(t, []string{"a", "c"}, r.brokers.values("u", 0))

		r.begin()
		r.src.Produce(bg, &kgo.Record{Value: []byte("d")}, nil, true)
		require.ErrorContains(t, r.session.commit(bg), "no topic")
	})
}

// Outside a transaction, and once its end has begun, Produce is a state error, and the
// record is in no later transaction.
func TestProduceOutsideATransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		rejected := r.produce(0, "before")
		synctest.Wait()
		r.begin()
		r.produce(0, "in")
		participants := r.session.closeGate()
		rejected.produce(0, "after the gate")
		require.NoError(t, participants[0].Flush(bg))
		r.session.end(txnsession.Committed)
		rejected.produce(0, "between")
		r.begin()
		r.commit()
		synctest.Wait()
		rejected.require(3, txnsession.ErrState)
		require.Equal(t, []string{"in"}, r.brokers.values("t", 0))
		require.Zero(t, r.src.Records())
	})
}

// The context of a PhaseWork Flush is accepted once the gate is closed, and what it
// produces is flushed with the rest.
func TestProduceInAPhaseWorkFlush(t *testing.T) {
	each(t, map[string][]string{"the writer has joined before": {"first"}, "it has not": nil}, func(t *testing.T, before []string) {
		r := newRig(t)
		tx := r.begin()
		p := r.produce(0, before...)
		r.session.closeGate()
		r.src.Produce(tx.flushContext(), rec(0, "last"), p.promise, true)
		r.commit()
		p.require(1+len(before), nil)
		require.Equal(t, append(before, "last"), r.brokers.values("t", 0))
	})
}

// Closing a source fails what it has not sent, and with it the transaction. What is in
// flight completes first.
func TestCloseOfASource(t *testing.T) {
	each(t, map[string]struct {
		produce func(r *rig) *promised
		fails   bool
	}{
		"nothing of it": {func(r *rig) *promised { return &promised{r: r} }, false},
		"all completed": {func(r *rig) *promised { defer synctest.Wait(); return r.produce(0, "a") }, false},
		"in flight": {func(r *rig) *promised {
			defer synctest.Wait()
			r.brokers.delay = time.Second
			return r.produce(0, "a")
		}, false},
		"unsent":            {func(r *rig) *promised { r.session.holdMarkers(); return r.produce(0, "a") }, true},
		"its topic unknown": {func(r *rig) *promised { r.cluster.remove("t"); return r.produce(0, "a") }, true},
		"waiting for space": {func(r *rig) *promised {
			defer synctest.Wait()
			r.brokers.delay = time.Second
			r.produce(0, numbered("v", 10)...)
			synctest.Wait()
			p := &promised{r: r}
			go p.produce(0, "a")
			return p
		}, true},
		"being retried": {func(r *rig) *promised {
			defer synctest.Wait()
			r.brokers.first(1000, reply{code: kerr.NotEnoughReplicas.Code})
			return r.produce(0, "a")
		}, true},
	}, func(t *testing.T, tc struct {
		produce func(r *rig) *promised
		fails   bool
	}) {
		r := newRig(t, func(_ *rig, o *writer.Options) { o.MaxBufferedRecords = 10 })
		other := r.w.Source(writer.SourceOptions{Partitioner: kgo.ManualPartitioner()})
		r.begin()
		p := tc.produce(r)
		require.NoError(t, r.src.Close(bg))
		require.NoError(t, r.src.Close(bg), "idempotent")
		late := r.produce(0, "late")
		synctest.Wait()
		late.require(1, txnsession.ErrClosed)
		if tc.fails {
			p.require(1, txnsession.ErrClosed)
			require.ErrorIs(t, r.session.commit(bg), txnsession.ErrClosed)
			r.abort()
			return
		}
		p.require(p.len(), nil)
		other.Produce(bg, rec(2, "o"), p.promise, true)
		r.commit()
		p.require(p.len(), nil)
		require.Equal(t, []string{"o"}, r.brokers.values("t", 2), "other sources continue")
	})
}

func TestCloseHonorsItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.brokers.delay = time.Minute
		r.begin()
		p := r.produce(0, "a")
		synctest.Wait()
		ctx, cancel := context.WithTimeout(bg, time.Second)
		defer cancel()
		require.ErrorIs(t, r.src.Close(ctx), context.DeadlineExceeded)
		r.commit()
		p.require(1, nil)
	})
}

// Close has no deadline, the only batch is in flight, and then all brokers are gone: the
// batch is not retried for ever.
func TestCloseDoesNotWaitForDeadBrokers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		hold := make(chan struct{})
		r.brokers.first(1, reply{err: errReset, wait: hold})
		r.begin()
		p := r.produce(0, "a")
		synctest.Wait()
		begun := time.Now()
		time.AfterFunc(time.Second, func() {
			r.brokers.first(1000, reply{err: errReset, unsent: true})
			close(hold)
		})
		require.NoError(t, r.src.Close(bg))
		require.Less(t, time.Since(begun), time.Minute)
		p.require(1, txnsession.ErrClosed)
		r.abort()
	})
}
