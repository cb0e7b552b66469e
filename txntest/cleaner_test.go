package txntest_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/txntest"
)

// deleteRetention is the topic's delete.retention.ms. The cleaner runs every second.
const deleteRetention = 10 * time.Second

// compactedTopic is the topic "log", with one partition.
type compactedTopic struct {
	*testing.T
	c     *txntest.Cluster
	plain *kgo.Client
	admin *kadm.Client
}

// withCompactedTopic runs a test with a simulated clock. It takes more configs as "name=value".
func withCompactedTopic(t *testing.T, test func(compactedTopic), configs ...string) {
	t.Helper()
	oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
		plain := kgoClient(t, c, kgo.DefaultProduceTopic("log"))
		l := compactedTopic{t, c, plain, kadm.NewClient(plain)}
		l.create(configs...)
		test(l)
	}, txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"log.cleaner.backoff.ms": "1000"})))
}

func (l compactedTopic) create(configs ...string) {
	l.Helper()
	all := make(map[string]*string)
	for _, config := range append([]string{"cleanup.policy=compact", fmt.Sprint("delete.retention.ms=", deleteRetention.Milliseconds())}, configs...) {
		name, value, _ := strings.Cut(config, "=")
		all[name] = &value
	}
	_, err := l.admin.CreateTopic(l.Context(), 1, 1, all, "log")
	require.NoError(l, err)
}

// write produces one batch. Each record is "key=value", or "key" for a tombstone.
func (l compactedTopic) write(cl *kgo.Client, records ...string) {
	l.Helper()
	var batch []*kgo.Record
	for _, record := range records {
		key, value, hasValue := strings.Cut(record, "=")
		r := &kgo.Record{Key: []byte(key)}
		if hasValue {
			r.Value = []byte(value)
		}
		batch = append(batch, r)
	}
	require.NoError(l, cl.ProduceSync(l.Context(), batch...).FirstErr())
}

func (l compactedTopic) writer(id string) *kgo.Client {
	l.Helper()
	return kgoClient(l.T, l.c, kgo.TransactionalID(id), kgo.DefaultProduceTopic("log"), kgo.TransactionTimeout(10*time.Minute))
}

func (l compactedTopic) begin(cl *kgo.Client, records ...string) (end func(kgo.TransactionEndTry)) {
	l.Helper()
	require.NoError(l, cl.BeginTransaction())
	l.write(cl, records...)
	return func(outcome kgo.TransactionEndTry) { require.NoError(l, cl.EndTransaction(l.Context(), outcome)) }
}

func (l compactedTopic) format(records []*kgo.Record, err error) string {
	l.Helper()
	require.NoError(l, err)
	var all []string
	for _, r := range records {
		all = append(all, strings.TrimSuffix(fmt.Sprintf("%s=%s", r.Key, r.Value), "="))
	}
	return strings.Join(all, " ")
}

func (l compactedTopic) committed() string {
	l.Helper()
	return l.format(l.c.ReadCommitted(l.Context(), "log"))
}

func (l compactedTopic) uncommitted() string {
	l.Helper()
	return l.format(readback.All(l.Context(), l.c.Opts(), "log"))
}

// markers returns the offsets of the markers that a Fetch from offset 0 gets, and how many aborted transactions it lists.
func (l compactedTopic) markers() (offsets []int64, aborted int) {
	l.Helper()
	req := kmsg.NewPtrFetchRequest()
	req.IsolationLevel = 1
	req.Topics = []kmsg.FetchRequestTopic{{Topic: "log", Partitions: []kmsg.FetchRequestTopicPartition{{CurrentLeaderEpoch: -1, PartitionMaxBytes: 1 << 20}}}}
	resp := newRaw(l.T, l.c, "").call(capped{req, 11}).(*kmsg.FetchResponse).Topics[0].Partitions[0]
	require.Zero(l, resp.ErrorCode)
	fetched, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{KeepControlRecords: true}, &resp, kgo.DefaultDecompressor(), nil)
	require.NoError(l, fetched.Err)
	for _, r := range fetched.Records {
		if r.Attrs.IsControl() {
			offsets = append(offsets, r.Offset)
		}
	}
	return offsets, len(resp.AbortedTransactions)
}

func TestCleanedAbortDoesNotHideLaterCommits(t *testing.T) {
	t.Parallel()
	withCompactedTopic(t, func(l compactedTopic) {
		w := l.writer("id")
		l.write(l.plain, "first=1")
		l.begin(w, "a=aborted")(kgo.TryAbort)
		l.write(l.plain, "second=1")
		bubble.Pass(2 * deleteRetention)
		l.begin(w, "a=committed")(kgo.TryCommit)
		const want = "first=1 second=1 a=committed"
		require.Equal(l, want, l.committed())
		require.Equal(l, want, l.uncommitted(), "the aborted record is removed")
	})
}

func TestMarkerOutlastsItsRecordsByTheDeleteRetention(t *testing.T) {
	t.Parallel()
	withCompactedTopic(t, func(l compactedTopic) {
		w := l.writer("id")
		l.write(l.plain, "first=1")
		l.begin(w, "a=aborted")(kgo.TryAbort)     // the marker is at 2
		l.begin(w, "b=superseded")(kgo.TryCommit) // 4
		l.begin(l.writer("other"), "b=1")(kgo.TryCommit)
		l.write(l.plain, "last=1")

		bubble.Pass(deleteRetention)
		offsets, _ := l.markers()
		require.Equal(l, []int64{2, 4, 6}, offsets)
		require.Equal(l, "first=1 b=1 last=1", l.uncommitted())

		bubble.Pass(deleteRetention)
		offsets, aborted := l.markers()
		require.Equal(l, []int64{6}, offsets, "a marker stays as long as one of its records does")
		require.Zero(l, aborted)
	})
}

func TestCleanerStopsAtAnOpenTransaction(t *testing.T) {
	t.Parallel()
	for outcome, want := range map[kgo.TransactionEndTry]string{kgo.TryAbort: "a=2 b=1 last=1", kgo.TryCommit: "a=3 b=1 last=1"} {
		withCompactedTopic(t, func(l compactedTopic) {
			l.write(l.plain, "a=1")
			l.write(l.plain, "a=2")
			end := l.begin(l.writer("id"), "a=3")
			l.write(l.plain, "b=1")
			bubble.Pass(2 * deleteRetention)
			require.Equal(l, "a=2", l.committed())
			end(outcome)
			l.write(l.plain, "last=1")
			bubble.Pass(2 * deleteRetention)
			require.Equal(l, want, l.committed())
		})
	}
}

func TestAbortedRecordsStayHiddenWhileOnlySomeAreCleaned(t *testing.T) {
	t.Parallel()
	withCompactedTopic(t, func(l compactedTopic) {
		w := l.writer("aborts")
		endAborted := l.begin(w, "a=aborted")
		endOpen := l.begin(l.writer("stays open"), "b=1")
		l.write(w, "c=aborted")
		endAborted(kgo.TryAbort)
		bubble.Pass(2 * deleteRetention)
		endOpen(kgo.TryCommit)
		require.Equal(l, "b=1 c=aborted", l.uncommitted())
		require.Equal(l, "b=1", l.committed())
	})
}

func TestCleanerStopsAtALostMarker(t *testing.T) {
	t.Parallel()
	withCompactedTopic(t, func(l compactedTopic) {
		w := l.writer("id")
		l.write(l.plain, "a=1")
		end := l.begin(w, "a=2")
		restore, err := l.c.TakeOffline("log", 0)
		require.NoError(l, err)
		end(kgo.TryCommit)
		restore()
		bubble.Pass(2 * deleteRetention)
		require.Equal(l, "a=1", l.committed())

		l.begin(w, "b=aborted")(kgo.TryAbort) // its marker aborts both transactions
		l.begin(w, "c=1")(kgo.TryCommit)
		bubble.Pass(2 * deleteRetention)
		require.Equal(l, "a=1 c=1", l.committed())
		require.Equal(l, "a=1 c=1", l.uncommitted())
	})
}

func TestCleanerRemovesSupersededRecordsAndOldTombstones(t *testing.T) {
	t.Parallel()
	withCompactedTopic(t, func(l compactedTopic) {
		compressible := strings.Repeat("x", 200)
		l.write(l.plain, "a=1", "b="+compressible, "c=1", "d=1")
		l.write(l.plain, "a=2", "d")
		l.write(l.plain, "c=2") // the last batch supersedes nothing
		bubble.Pass(deleteRetention / 2)
		require.Equal(l, "b="+compressible+" c=1 a=2 d c=2", l.committed())
		bubble.Pass(deleteRetention)
		require.Equal(l, "b="+compressible+" c=1 a=2 c=2", l.committed())
	})
}

func TestConsumerWithSmallFetchesPassesCleanedBatches(t *testing.T) {
	t.Parallel()
	withCompactedTopic(t, func(l compactedTopic) {
		l.write(l.plain, "a=1")
		l.begin(l.writer("id"), "a=aborted")(kgo.TryAbort)
		l.write(l.plain, "a=2")
		l.write(l.plain, "last=1")
		bubble.Pass(2 * deleteRetention)
		consumer := kgoClient(l.T, l.c, kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxPartitionBytes(1),
			kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"log": {0: kgo.NoResetOffset().At(0)}}))
		fetches := consumer.PollRecords(ctxOf(l.T), 1)
		require.Equal(l, "a=2", l.format(fetches.Records(), fetches.Err()), "offset 0 is still in range")
	})
}

func TestShareFetchOmitsCleanedRecords(t *testing.T) {
	t.Parallel()
	withCompactedTopic(t, func(l compactedTopic) {
		groupConfigs(l.T, l.c.Opts(), "g", map[string]string{"share.auto.offset.reset": "earliest"})
		l.write(l.plain, "a=1")
		l.write(l.plain, "a=2")
		l.write(l.plain, "last=1")
		bubble.Pass(deleteRetention)
		consumer := kgoClient(l.T, l.c, kgo.ShareGroup("g"), kgo.ConsumeTopics("log"), kgo.ShareMaxRecords(1))
		ctx := ctxOf(l.T)
		var records []*kgo.Record
		for len(records) < 2 {
			fetches := consumer.PollFetches(ctx)
			require.NoError(l, fetches.Err())
			records = append(records, fetches.Records()...)
		}
		require.Equal(l, "a=2 last=1", l.format(records, nil))
	})
}

func TestDeleteRecordsWithinAnAbortedTransaction(t *testing.T) {
	t.Parallel()
	withCompactedTopic(t, func(l compactedTopic) {
		w := l.writer("id")
		l.begin(w, "a=aborted", "b=aborted")(kgo.TryAbort)
		l.begin(w, "c=1", "d=1")(kgo.TryCommit)
		deleteBefore := func(offset int64) {
			deleted, err := l.admin.DeleteRecords(l.Context(), kadm.Offsets{"log": {0: {Topic: "log", At: offset}}})
			require.NoError(l, err)
			require.NoError(l, deleted.Error())
		}
		deleteBefore(1)
		require.Equal(l, "c=1 d=1", l.committed())
		deleteBefore(4)
		bubble.Pass(2 * deleteRetention)
		require.Equal(l, "d=1", l.committed(), "the cleaner does not restore the start of a batch")
	}, "cleanup.policy=compact,delete")
}

func TestRetentionRemovesAnAbortedTransaction(t *testing.T) {
	t.Parallel()
	for _, policy := range []string{"delete", "compact,delete"} {
		withCompactedTopic(t, func(l compactedTopic) {
			w := l.writer("id")
			l.write(l.plain, "old=1")
			l.begin(w, "a=aborted")(kgo.TryAbort)
			bubble.Pass(4 * time.Second)
			l.begin(w, "b=1")(kgo.TryCommit)
			bubble.Pass(3 * time.Second)
			require.Equal(l, "b=1", l.uncommitted())
			require.Equal(l, "b=1", l.committed())
		}, "cleanup.policy="+policy, "retention.ms=5000")
	}
}

func TestRecreatedTopicIsNotAffectedByEarlierCleanings(t *testing.T) {
	t.Parallel()
	withCompactedTopic(t, func(l compactedTopic) {
		for _, record := range []string{"a=1", "a=2", "a=3"} {
			l.write(l.plain, record)
		}
		bubble.Pass(deleteRetention)
		_, err := l.admin.DeleteTopic(l.Context(), "log")
		require.NoError(l, err)
		l.create()
		l.write(kgoClient(l.T, l.c, kgo.DefaultProduceTopic("log")), "b=1")
		require.Equal(l, "b=1", l.committed())
	})
}

func TestCleanedRecordsStayRemovedAfterThePolicyChanges(t *testing.T) {
	t.Parallel()
	withCompactedTopic(t, func(l compactedTopic) {
		for _, record := range []string{"a=1", "a=2", "a=3"} {
			l.write(l.plain, record)
		}
		bubble.Pass(deleteRetention)
		_, err := l.admin.AlterTopicConfigs(l.Context(), []kadm.AlterConfig{{Name: "cleanup.policy", Value: kmsg.StringPtr("delete")}}, "log")
		require.NoError(l, err)
		l.write(l.plain, "a=4")
		bubble.Pass(deleteRetention)
		require.Equal(l, "a=2 a=3 a=4", l.committed())
	})
}

func TestCleanerFollowsAnAlteredBackoff(t *testing.T) {
	t.Parallel()
	withCompactedTopic(t, func(l compactedTopic) {
		_, err := l.admin.AlterBrokerConfigs(l.Context(), []kadm.AlterConfig{{Name: "log.cleaner.backoff.ms", Value: kmsg.StringPtr("60000")}})
		require.NoError(l, err)
		for _, record := range []string{"a=1", "a=2", "a=3"} {
			l.write(l.plain, record)
		}
		bubble.Pass(50 * time.Second)
		require.Equal(l, "a=1 a=2 a=3", l.committed())
		bubble.Pass(10 * time.Second)
		require.Equal(l, "a=2 a=3", l.committed())
	})
}

func TestOldRecordsStayIfNoTopicConfiguresCleanup(t *testing.T) {
	t.Parallel()
	oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
		old := &kgo.Record{Topic: "t", Value: []byte("old"), Timestamp: time.Now().AddDate(-1, 0, 0)}
		require.NoError(t, kgoClient(t, c).ProduceSync(t.Context(), old).FirstErr())
		time.Sleep(2 * time.Hour) // the bubble's clock
		require.Equal(t, []string{"old"}, committed(t, c))
	})
}

// Once this test fails, the proxy can leave compaction to kfake.
func TestKfakeCleanerLosesCommittedRecords(t *testing.T) {
	t.Parallel()
	k, err := kfake.NewCluster(kfake.NumBrokers(1))
	require.NoError(t, err)
	defer k.Close()
	require.NoError(t, k.CreateTopic("log", 1, map[string]string{"cleanup.policy": "compact"}))
	opts := []kgo.Opt{kgo.SeedBrokers(k.ListenAddrs()...), kgo.DefaultProduceTopic("log")}
	plain, err := kgo.NewClient(opts...)
	require.NoError(t, err)
	defer plain.Close()
	w, err := kgo.NewClient(append(opts, kgo.TransactionalID("id"))...)
	require.NoError(t, err)
	defer w.Close()

	l := compactedTopic{T: t}
	l.write(plain, "first=1", "superseded=1")
	end := l.begin(w, "superseded=aborted")
	l.write(plain, "second=1")
	k.Compact()
	end(kgo.TryAbort)
	l.write(plain, "third=1")
	k.Compact()
	l.begin(w, "hidden=1")(kgo.TryCommit)
	require.Equal(t, "first=1 second=1 third=1", l.format(readback.Visible(t.Context(), opts, "log")))
}
