package writer_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

func unknownRetries(n int64) option { return func(_ *rig, o *writer.Options) { o.UnknownRetries = n } }

// A topic that is created while records wait for it gets them, in order.
func TestTopicCreatedLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.cluster.remove("t")
		r.begin()
		p := r.produce(0, "a", "b")
		time.AfterFunc(900*time.Millisecond, func() { r.cluster.set("t", 1, 1, 2, 1) })
		bubble.Pass(500 * time.Millisecond)
		p.produce(0, "c")
		r.commit()
		p.require(3, nil)
		require.Equal(t, []string{"a", "b", "c"}, r.brokers.values("t", 0))
	})
}

// Records for a topic that cannot be used fail, and the transaction with them: immediately,
// or after UnknownTopicRetries if the topic does not exist.
func TestTopicThatCannotBeUsed(t *testing.T) {
	type topic struct {
		err     error
		retries int64
		within  time.Duration
	}
	cases := map[string]topic{
		"missing, no retries":   {kerr.UnknownTopicOrPartition, 0, 10 * time.Millisecond},
		"missing, four retries": {kerr.UnknownTopicOrPartition, 4, 3 * time.Second},
		"not authorized":        {kerr.TopicAuthorizationFailed, 4, 0},
		"invalid":               {kerr.InvalidTopicException, 4, 0},
	}
	t.Run("from the start", func(t *testing.T) {
		each(t, cases, func(t *testing.T, tc topic) {
			r := newRig(t, unknownRetries(tc.retries))
			r.cluster.put(&transport.Topic{Name: "t", Err: tc.err})
			r.begin()
			begun := time.Now()
			p := r.produce(0, "a", "b")
			require.ErrorIs(t, r.session.commit(bg), tc.err)
			require.LessOrEqual(t, time.Since(begun), tc.within)
			p.require(2, tc.err)
			require.NotContains(t, p.errs[1].Error(), "dropped", "the error is the record's own")
			r.abort()
			require.Empty(t, r.brokers.sent())
		})
	})
	t.Run("after a transaction", func(t *testing.T) {
		each(t, cases, func(t *testing.T, tc topic) {
			r := newRig(t, unknownRetries(tc.retries))
			r.begin()
			r.produce(0, "a")
			r.commit()
			r.cluster.put(&transport.Topic{Name: "t", Err: tc.err})
			r.begin()
			begun := time.Now()
			p := r.produce(0, "b")
			require.ErrorIs(t, r.session.commit(bg), tc.err)
			require.LessOrEqual(t, time.Since(begun), tc.within)
			p.require(1, tc.err)
			r.abort()
		})
	})
}

// If a record that has waited for its topic fails, those behind it do, in order.
func TestWaitingRecordTooLarge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, smallBatches)
		r.cluster.remove("t")
		r.begin()
		large := string(make([]byte, 600))
		p := r.produce(0, "a", large, "b")
		r.cluster.set("t", 1, 1, 2, 1)
		require.ErrorIs(t, r.session.commit(bg), kerr.MessageTooLarge)
		p.require(3, kerr.MessageTooLarge)
		require.Equal(t, []string{"a", large, "b"}, p.values())
		r.abort()
		require.Zero(t, r.src.Bytes())
	})
}

func TestAbortDoesNotWaitForAnUnknownTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.cluster.remove("t")
		r.begin()
		p := r.produce(0, "a")
		bubble.Pass(100 * time.Millisecond)
		begun := time.Now()
		r.abort()
		require.Zero(t, time.Since(begun))
		p.require(1, kgo.ErrAborting)
	})
}

func isUnknownTopic(err error) bool {
	return errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kerr.UnknownTopicID)
}

// The topic is deleted during the transaction: new records fail within UnknownTopicRetries.
func TestTopicDeletedDuringATransaction(t *testing.T) {
	each(t, map[string]*kerr.Error{"by name": kerr.UnknownTopicOrPartition, "by ID": kerr.UnknownTopicID}, func(t *testing.T, response *kerr.Error) {
		r := newRig(t)
		r.begin()
		r.produce(0, "a")
		synctest.Wait()
		r.cluster.remove("t")
		r.brokers.first(1000, reply{code: response.Code})
		p := r.produce(0, "b").produce(1, "c")
		begun := time.Now()
		require.True(t, isUnknownTopic(r.session.commit(bg)))
		require.Less(t, time.Since(begun), 5*time.Second)
		require.Len(t, p.errs, 2)
		require.True(t, isUnknownTopic(p.errs[0]) || isUnknownTopic(p.errs[1]))
		require.Equal(t, txnsession.StateAbortableError, r.session.State())
		r.abort()
	})
}

// The topic is deleted and created again during the transaction: what it has written is
// gone, so it must not commit. The next transaction writes to the new topic.
func TestTopicRecreatedDuringATransaction(t *testing.T) {
	type change struct {
		version int16
		then    func(r *rig)
	}
	each(t, map[string]change{
		"noticed by a response":      {2, func(r *rig) { r.brokers.first(2, reply{code: kerr.UnknownTopicID.Code}); r.produce(0, "b") }},
		"noticed by a new record":    {2, func(r *rig) { r.produce(0, "b"); synctest.Wait() }},
		"noticed at the commit":      {2, func(*rig) {}},
		"TV0, noticed by a response": {0, func(r *rig) { r.brokers.first(2, reply{code: kerr.UnknownTopicOrPartition.Code}); r.produce(0, "b") }},
		"TV0, noticed at the commit": {0, func(*rig) {}},
	}, func(t *testing.T, change change) {
		r := newRig(t)
		r.session.version = change.version
		r.begin()
		r.produce(0, "a")
		synctest.Wait()
		r.cluster.set("t", 2, 1, 2, 1)
		r.brokers.recreate("t", topicID(1), topicID(2))
		change.then(r)
		require.True(t, isUnknownTopic(r.session.commit(bg)))
		require.Equal(t, txnsession.StateAbortableError, r.session.State())
		r.abort()

		r.brokers.set(nil)
		n := len(r.brokers.sent())
		r.begin()
		r.produce(0, "c")
		r.commit()
		require.Equal(t, []string{"c"}, r.brokers.values("t", 0))
		require.Zero(t, r.brokers.sent()[n].batches[0].seq)
	})
}

// The topic was created again before the transaction, but the cached metadata is of the
// old one: as long as nothing is written, the transaction changes to the new topic.
func TestTopicRecreatedBeforeTheTransaction(t *testing.T) {
	each(t, map[string]int16{"TV0": 0, "TV2": 2}, func(t *testing.T, version int16) {
		r := newRig(t, smallBatches)
		r.session.version = version
		r.begin()
		r.produce(0, "a")
		r.commit()

		r.brokers.recreate("t", topicID(1), topicID(2))
		r.cluster.onRefresh = func() { r.cluster.set("t", 2, 1, 2, 1) }
		r.brokers.set(func(_ int32, n int, _ *kmsg.ProduceRequest) *reply {
			if n == 1 && version == 0 {
				return &reply{code: kerr.UnknownTopicOrPartition.Code}
			}
			return nil
		})
		tx := r.begin()
		want := numbered("v", 200)
		p := r.produce(0, want...)
		r.commit()
		p.require(200, nil)
		require.Equal(t, want, r.brokers.values("t", 0))
		require.Contains(t, tx.owned, seqKey("t", topicID(2), 0))
	})
}

// The new topic is found while the session is still adding a partition of the old one. The
// partition is added again, as one of the new topic.
func TestTopicRecreatedWhileAPartitionIsAdded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		writeMarkers := r.session.holdMarkers()
		r.cluster.set("t", 1, -1, 2, 1)
		tx := r.begin()
		p := r.produce(0, "a")
		r.brokers.recreate("t", topicID(1), topicID(2))
		r.cluster.set("t", 2, 1, 2, 1)
		bubble.Pass(time.Second)
		writeMarkers()
		r.commit()
		p.require(1, nil)
		require.Contains(t, tx.owned, seqKey("t", topicID(2), 0))
	})
}

// UnknownTopicRetries counts the responses since the last success.
func TestUnknownTopicRetriesResetAfterASuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, unknownRetries(1))
		r.brokers.set(func(_ int32, n int, _ *kmsg.ProduceRequest) *reply {
			if n%2 == 0 {
				return &reply{code: kerr.UnknownTopicOrPartition.Code}
			}
			return nil
		})
		r.begin()
		p := &promised{r: r}
		for range 5 {
			p.produce(0, "v")
			bubble.Pass(time.Second)
		}
		r.commit()
		p.require(5, nil)
	})
}

// New partitions are used once metadata has them.
func TestTopicGetsMorePartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		src := r.w.Source(writer.SourceOptions{Partitioner: kgo.RoundRobinPartitioner()})
		r.begin()
		p := &promised{r: r}
		for range 6 {
			src.Produce(bg, &kgo.Record{Topic: "t"}, p.promise, true)
		}
		r.commit()
		r.cluster.set("t", 1, 1, 2, 1, 2)
		r.begin()
		for range 40 {
			src.Produce(bg, &kgo.Record{Topic: "t"}, p.promise, true)
			synctest.Wait()
		}
		r.commit()
		p.require(46, nil)
		require.NotEmpty(t, r.brokers.values("t", 3))
	})
}

// A record for a partition that was added lately waits for it. The partition is in the
// cached metadata, or known to brokers, or about to be added.
func TestPartitionAddedLate(t *testing.T) {
	each(t, map[string]time.Duration{"cached": 0, "known to brokers": 5 * time.Millisecond, "soon": 700 * time.Millisecond}, func(t *testing.T, known time.Duration) {
		r := newRig(t)
		r.begin()
		p := r.produce(0, "a")
		r.commit()
		r.begin()
		p.produce(0, "b")
		begun := time.Now()
		r.cluster.onRefresh = func() {
			if time.Since(begun) >= known {
				r.cluster.set("t", 1, 1, 2, 1, 2, 1)
			}
		}
		if known == 0 {
			r.cluster.onRefresh()
		}
		p.produce(4, "c", "d").produce(0, "e").produce(3, "f")
		r.commit()
		require.Less(t, time.Since(begun), 3*time.Second)
		p.require(6, nil)
		require.Equal(t, []string{"c", "d"}, r.brokers.values("t", 4))
		require.Equal(t, []string{"a", "b", "e"}, r.brokers.values("t", 0))
	})
}

// While no broker responds to Metadata requests, old metadata does not count as
// proof that the topic or partition is missing.
func TestOldMetadataProvesNothing(t *testing.T) {
	each(t, map[string]int32{"topic": 0, "partition": 3}, func(t *testing.T, partition int32) {
		r := newRig(t)
		r.begin()
		p := r.produce(0, "a")
		synctest.Wait()
		r.cluster.silent = true
		if partition == 0 {
			r.cluster.remove("t")
			r.brokers.first(2, reply{code: kerr.UnknownTopicOrPartition.Code})
		}
		p.produce(partition, "b")
		bubble.Pass(time.Minute)
		r.cluster.mu.Lock()
		r.cluster.silent = false
		r.cluster.mu.Unlock()
		r.cluster.set("t", 1, 1, 2, 1, 2)
		r.commit()
		p.require(2, nil)
	})
}
