package metrics_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/metrics"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

const age = "oldest_record.age g in"

func inBothGroups(t *testing.T, test func(*kit, txnloop.Source)) {
	t.Run("consumer", func(t *testing.T) { inBubble(t, func(k *kit) { test(k, consumerGroup) }) })
	t.Run("share", func(t *testing.T) {
		inBubble(t, func(k *kit) {
			k.setUpShareGroup()
			require.NoError(k, shareconsumer.CreateClaimLog(k.Context(), k.other, "ktxn-claims", nil))
			test(k, txnloop.ShareGroup("g", []string{"in"}))
		})
	})
}

func (k *kit) loopOf(in txnloop.Source, handle func(context.Context, *txnloop.Tx, *kgo.Record) error, opts ...txnloop.Opt) *txnloop.Loop {
	k.Helper()
	l, err := txnloop.New(k.nc, in, txnloop.Each(handle), opts...)
	require.NoError(k, err)
	k.start(l.Run)
	bubble.Pass(20 * time.Second)
	return l
}

// requireAging samples often, because a single 0 resets an alert.
func (k *kit) requireAging(since time.Time, duration time.Duration) {
	k.Helper()
	for end := time.Now().Add(duration); time.Now().Before(end); {
		bubble.Pass(370 * time.Millisecond)
		require.InDelta(k, time.Since(since).Seconds(), k.gather()[age], 0.1)
	}
}

func (k *kit) requireCatchesUp() {
	k.Helper()
	bubble.Pass(time.Minute)
	k.requireValues(values{age: 0})
}

// beginInput leaves a transaction open that has written a record to partition 0.
func (k *kit) beginInput(topic, text string, timestamp time.Time) *txnsession.Session {
	k.Helper()
	p, err := producer.NewTransactional(k.other, topic, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(k, err)
	k.Cleanup(func() { _ = p.Close(context.Background()) })
	s := p.TransactionSession()
	require.NoError(k, s.Initialize(k.Context()))
	require.NoError(k, s.Begin(k.Context()))
	require.NoError(k, p.ProduceSync(k.Context(), &kgo.Record{Topic: topic, Value: []byte(text), Timestamp: timestamp}).FirstErr())
	return s
}

func TestAgeGrowsWhileAHandlerHangs(t *testing.T) {
	inBothGroups(t, func(k *kit, in txnloop.Source) {
		hang, release := context.WithCancel(k.Context())
		defer release()
		k.loopOf(in, func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			r.Timestamp = time.Now().Add(-time.Hour)
			<-hang.Done()
			return nil
		}, txnloop.HandlerTimeout(10*time.Second))
		k.requireValues(values{age: 0})
		k.input(0, "good")
		k.requireAging(time.Now(), time.Minute)
		release()
		k.requireCatchesUp()
	})
}

func TestAgeGrowsWhileARecordIsRetried(t *testing.T) {
	inBothGroups(t, func(k *kit, in txnloop.Source) {
		h := new(handler)
		k.loopOf(in, h.handle, txnloop.Members(2))
		k.loopOf(in, h.handle)
		k.input(0, "wait")
		since := time.Now()
		bubble.Pass(5 * time.Second)
		k.input(1, "wait")
		k.requireAging(since, time.Minute)
		h.isUp.Store(true)
		k.requireCatchesUp()
	})
}

func TestFailingCommitsAgeTheInputAndCountNoOutput(t *testing.T) {
	for _, key := range []kmsg.Key{kmsg.Produce, kmsg.EndTxn} {
		inBothGroups(t, func(k *kit, in txnloop.Source) {
			k.loopOf(in, func(ctx context.Context, tx *txnloop.Tx, _ *kgo.Record) error {
				<-time.After(100 * time.Millisecond)
				tx.Produce(ctx, &kgo.Record{Topic: "out"}, nil)
				return nil
			})
			k.input(0, "good")
			fault := k.inject(key, txntest.Refuse, -1, kerr.TransactionAbortable.Code)
			k.requireAging(time.Now(), 25*time.Second)
			require.Positive(k, fault.Hits())
			k.requireValues(values{"output_records g": 0})
			require.Empty(k, k.keysWith("last_commit"))
			fault.Remove()
			k.requireCatchesUp()
			k.requireValues(values{"output_records g": 1})
		})
	}
}

// veto is a participant that fails each commit until it is lifted.
type veto struct{ isLifted atomic.Bool }

func (*veto) Discard(context.Context) error { return nil }
func (*veto) Settle(txnsession.Verdict)     {}

func (v *veto) Flush(context.Context) error {
	if v.isLifted.Load() {
		return nil
	}
	return errDown
}

// In a share group, such an abort returns the records from the scheduler to the consumer.
func TestAbortsAgeTheInputAndCountNoOutput(t *testing.T) {
	inBothGroups(t, func(k *kit, in txnloop.Source) {
		v := new(veto)
		k.loopOf(in, func(ctx context.Context, tx *txnloop.Tx, _ *kgo.Record) error {
			tx.Produce(ctx, &kgo.Record{Topic: "out"}, nil) // Enlist writes it during the call
			_, err := tx.Enlist(v, txnsession.PhaseVerify)
			tx.Produce(ctx, &kgo.Record{Topic: "out"}, nil)
			return err
		})
		k.input(0, "good")
		k.requireAging(time.Now(), 40*time.Second)
		require.Positive(k, k.gather()["transactions aborted"])
		v.isLifted.Store(true)
		k.requireCatchesUp()
		k.requireValues(values{"output_records g": 2})
	})
}

func TestAgeOfAPausedLoop(t *testing.T) {
	inBothGroups(t, func(k *kit, in txnloop.Source) {
		k.input(0, "good")
		l, _ := k.loop(k.nc, in, new(handler))
		l.Pause()
		bubble.Pass(5 * time.Second)
		require.NoError(k, k.beginInput("in", "aborted", time.Now()).Abort(k.Context()))
		k.requireCatchesUp()

		since := time.Now().Add(-time.Hour)
		require.NoError(k, k.beginInput("in", "good", since).Commit(k.Context()))
		bubble.Pass(10 * time.Second)
		k.requireAging(since, 10*time.Second)
		outage := k.inject(kmsg.ListOffsets, txntest.CutBefore, -1, 0)
		k.requireAging(since, 10*time.Second)
		require.Positive(k, outage.Hits())
		outage.Remove()
		l.Resume()
		k.requireCatchesUp()
	})
}

func TestAgeOfALoopThatIsPausedBeforeItsFirstRecord(t *testing.T) {
	inBothGroups(t, func(k *kit, in txnloop.Source) {
		l, _ := k.loop(k.nc, in, new(handler))
		l.Pause()
		bubble.Pass(5 * time.Second)
		k.input(0, "good")
		since := time.Now()
		bubble.Pass(10 * time.Second)
		k.requireAging(since, time.Second)
	})
}

func TestAgeBehindAnOpenTransaction(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.loop(k.nc, consumerGroup, new(handler))
		since := time.Now()
		s := k.beginInput("in", "good", since)
		bubble.Pass(10 * time.Second)
		k.requireAging(since, 10*time.Second)
		require.NoError(k, s.Abort(k.Context()))
		k.requireCatchesUp()
	})
}

func TestAgeSkipsDeletedRecords(t *testing.T) {
	inBubble(t, func(k *kit) {
		l, _ := k.loop(k.nc, consumerGroup, new(handler))
		l.Pause()
		bubble.Pass(time.Second)
		k.input(0, "deleted", "good")
		since := time.Now()
		_, err := kadm.NewClient(k.other.KgoClient()).DeleteRecords(k.Context(), kadm.OffsetsList{{Topic: "in", At: 1}}.Offsets())
		require.NoError(k, err)
		bubble.Pass(10 * time.Second)
		k.requireAging(since, time.Second)
	})
}

func TestAgeGrowsWithoutAUsableTimestamp(t *testing.T) {
	for _, timestamp := range []time.Time{time.UnixMilli(-1), time.Date(2000, 1, 1, 0, 30, 0, 0, time.UTC)} { // a bubble begins at midnight
		inBubble(t, func(k *kit) {
			require.NoError(k, k.beginInput("in", "wait", timestamp).Commit(k.Context()))
			k.loop(k.nc, consumerGroup, new(handler))
			k.requireValues(values{age: 0})
			k.requireAging(time.Now(), time.Second)
		})
	}
}

func TestAgeLeavesWithItsPartition(t *testing.T) {
	inBubble(t, func(k *kit) {
		since := []time.Time{time.Now(), time.Now().Add(time.Minute)}
		k.input(0, "wait")
		bubble.Pass(time.Minute)
		k.input(1, "wait")
		// The range balancer assigns in the order of the instance IDs.
		as := func(id string) txnloop.Source {
			return txnloop.ConsumerGroup("g", []string{"in"}, kgo.Balancers(kgo.RangeBalancer()), kgo.InstanceID(id))
		}
		k.loop(k.nc, as("c"), new(handler))
		k.requireAging(since[0], time.Second)
		k.loop(k.other, as("b"), new(handler))
		k.requireAging(since[1], time.Second)
		k.loop(k.other, as("a"), new(handler))
		require.Empty(k, k.keysWith(age))
		k.requireValues(values{"rebalances g": 3})
	})
}

// Real brokers differ from txntest in when they store a share group's start offset.
func TestAgeOfAPausedLoopOnARealBroker(t *testing.T) {
	for _, kind := range []string{"consumer", "share"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			cluster := kafkatest.Shared(t, kafkatest.Latest())
			k, topic, group := &kit{T: t, collector: metrics.New(nil)}, kafkatest.Topic(t, cluster, 2), kafkatest.UniqueID(t)
			nc, err := netclient.New(append(cluster.Opts(), netclient.WithHooks(k.collector))...)
			require.NoError(t, err)
			t.Cleanup(nc.Close)
			k.other = nc
			in := txnloop.ConsumerGroup(group, []string{topic})
			if kind == "share" {
				kafkatest.Needs(t, kafkatest.ShareGroups)
				require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), nc, topic+"-claims", nil))
				require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), nc, group, map[string]string{
					"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
				}))
				in = txnloop.ShareGroup(group, []string{topic}, shareconsumer.ClaimLog(topic+"-claims"))
			}
			var l *txnloop.Loop
			l, err = txnloop.New(nc, in, func(context.Context, *txnloop.Tx, []*kgo.Record) error {
				l.Pause()
				return nil
			})
			require.NoError(t, err)
			await := func(records float64, hours int) {
				require.Eventually(t, func() bool {
					got := k.gather()
					isDone, hoursOld := got["records "+group] == records, int(got["oldest_record.age "+group+" "+topic]/3600)
					assert.False(t, isDone && hoursOld > 2, "a finished record counts") // the aborted one does until its marker is written
					return isDone && hoursOld == hours
				}, 2*time.Minute, 50*time.Millisecond, "%v records, %d hours", records, hours)
			}
			require.NoError(t, k.beginInput(topic, "done", time.Now().Add(-3*time.Hour)).Commit(t.Context()))
			k.start(l.Run)
			await(1, 0)
			require.NoError(t, k.beginInput(topic, "aborted", time.Now().Add(-2*time.Hour)).Abort(t.Context()))
			require.NoError(t, k.beginInput(topic, "waits", time.Now().Add(-time.Hour)).Commit(t.Context()))
			await(1, 1)
			l.Resume()
			await(2, 0)

			// Brokers report no lag for a partition in which a share group has acknowledged nothing.
			cl, err := kgo.NewClient(append(cluster.Opts(), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
			require.NoError(t, err)
			defer cl.Close()
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: topic, Partition: 1, Timestamp: time.Now().Add(-time.Hour)}).FirstErr())
			await(2, 1)
		})
	}
}
