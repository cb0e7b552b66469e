package state_test

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txntest"
)

// Rule 2: one partition ends in a marker, one in aborted records, and one is empty.
func TestViewHasTheLatestCommittedValues(t *testing.T) {
	for _, b := range testkit.Backends {
		t.Run(b.Name, func(t *testing.T) {
			k := newKit(b.Start(t, 3))
			k.write(0, "a=1", "a=2", "deleted=1", "deleted", "empty=", "=no name")
			require.NoError(t, k.writer.ProduceSync(k.Ctx(), &kgo.Record{Topic: k.Topic, Value: []byte("no key")}).FirstErr())
			k.begin("-1", 0, "b=1")(kgo.TryCommit)
			k.begin("-2", 1, "aborted=1")(kgo.TryAbort)
			v := k.newView()
			k.run(v)
			k.requireContents(v, "a=2", "b=1", "empty=", "=no name")
			for _, key := range [][]byte{nil, []byte("deleted"), []byte("aborted")} {
				_, ok, err := v.Get(k.Ctx(), key)
				require.NoError(t, err)
				require.False(t, ok, "%q", key)
			}

			k.begin("-3", 2, "c=1")(kgo.TryCommit)
			k.begin("-4", 0, "a")(kgo.TryCommit)
			k.begin("-5", 0, "b=aborted")(kgo.TryAbort)
			require.NoError(t, v.Sync(k.Ctx()))
			k.requireContents(v, "b=1", "c=1", "empty=", "=no name")
			require.Empty(t, warningsIn(&k.log))
		})
	}
}

func TestViewFollowsItsTopicWithoutSync(t *testing.T) {
	inBubble(t, func(k *kit) {
		v := k.loadedView()
		k.write(0, "a=1")
		k.begin("-1", 1, "b=1")(kgo.TryCommit)
		k.begin("-2", 1, "b=aborted")(kgo.TryAbort)
		k.begin("-3", 1, "b=open")
		bubble.Pass(100 * time.Millisecond)
		k.requireContents(v, "a=1", "b=1")
	})
}

// Rule 1.
func TestLoadAndSyncWaitForRecordsBehindAnOpenTransaction(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(1, "a=1")
		running := k.loadedView()
		end := k.begin("-slow", 1, "b=open")
		k.write(1, "a=2")
		loading := k.newView()
		k.run(loading)

		_, _, getErr := loading.Get(k.Within(10*time.Second), []byte("a"))
		syncErr := running.Sync(k.Within(10 * time.Second))
		require.ErrorIs(k, getErr, context.DeadlineExceeded)
		require.ErrorIs(k, syncErr, context.DeadlineExceeded)
		for _, err := range []error{getErr, syncErr, loading.Status().Err, running.Status().Err} {
			var open *state.OpenTransactionError
			require.ErrorAs(k, err, &open)
			require.Equal(k, state.OpenTransactionError{Partition: 1, Offset: 1, ProducerID: open.ProducerID, TransactionalID: "t-slow"}, *open)
			require.Positive(k, open.ProducerID)
		}
		require.False(k, loading.Status().Loaded)
		require.Contains(k, warningsIn(&k.log), `an open transaction of "t-slow" hides partition 1 from offset 1 on`)

		end(kgo.TryAbort)
		require.NoError(k, running.Sync(k.Ctx()))
		for _, v := range []*view{loading, running} {
			k.requireContents(v, "a=2")
			require.NoError(k, v.Status().Err)
		}
	})
}

// A writer of a changelog always has a transaction open.
func TestOverlappingTransactionsAreNoTrouble(t *testing.T) {
	inBubble(t, func(k *kit) {
		end := k.begin("-0", 0, "a=0")
		v := k.newView()
		k.run(v)
		for i := 1; i <= 30; i++ {
			next := k.begin(fmt.Sprint("-", i), 0, fmt.Sprint("a=", i))
			bubble.Pass(time.Second)
			end(kgo.TryCommit)
			end = next
			require.NoError(k, v.Status().Err)
		}
		require.WithinDuration(k, time.Now(), v.Status().SyncedAt, 15*time.Second)
		require.Empty(k, warningsIn(&k.log))
	})
}

// Rule 3.
func TestViewNoticesNewPartitions(t *testing.T) {
	inBubble(t, func(k *kit) {
		v := k.loadedView()
		grow := func() {
			_, err := k.admin().CreatePartitions(k.Ctx(), 1, k.Topic)
			require.NoError(k, err)
			k.writer.PurgeTopicsFromClient(k.Topic)
		}
		grow()
		k.write(2, "a=1")
		require.NoError(k, v.Sync(k.Ctx()))
		k.requireContents(v, "a=1")

		grow()
		// The view finds the partition after 10 s, and starts a new follower. kgo enables that follower's partitions one by
		// one, so its first fetch may lack some, and waits for 5 s. The next check, at 20 s, would read the record itself.
		bubble.Pass(16 * time.Second)
		k.write(3, "b=1")
		bubble.Pass(100 * time.Millisecond)
		k.requireContents(v, "a=1", "b=1")
	})
}

func TestValueThatDoesNotDecodeFailsOnlyItsKey(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1", "bad=one", "b=2")
		v, err := state.NewView(k.Client(), k.Topic, state.JSON[int]())
		require.NoError(k, err)
		k.run(v)

		_, ok, getErr := v.Get(k.Ctx(), []byte("bad"))
		require.False(k, ok)
		sum := 0
		rangeErr := v.Range(k.Ctx(), func(_ []byte, n int) bool { sum += n; return true })
		require.Equal(k, 3, sum)
		for _, err := range []error{getErr, rangeErr} {
			var bad *state.DecodeError
			require.ErrorAs(k, err, &bad)
			require.Equal(k, "bad", string(bad.Key))
			require.ErrorAs(k, err, new(*json.SyntaxError))
		}
		require.NoError(k, v.Status().Err)

		k.write(0, "bad=4")
		require.NoError(k, v.Sync(k.Ctx()))
		n, _, err := v.Get(k.Ctx(), []byte("bad"))
		require.NoError(k, err)
		require.Equal(k, 4, n)

		k.write(0, "bad=five")
		require.NoError(k, v.Sync(k.Ctx()))
		_, _, err = v.Get(k.Ctx(), []byte("bad"))
		require.ErrorAs(k, err, new(*state.DecodeError))
		k.write(0, "bad")
		require.NoError(k, v.Sync(k.Ctx()))
		_, ok, err = v.Get(k.Ctx(), []byte("bad"))
		require.NoError(k, err)
		require.False(k, ok, "a tombstone removes the bad value")
	})
}

func TestReadersCannotChangeOrBlockAView(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1", "b=1")
		v := k.loadedView()
		value, _, err := v.Get(k.Ctx(), []byte("a"))
		require.NoError(k, err)
		clear(value)
		calls := 0
		require.NoError(k, v.Range(k.Ctx(), func(key, value []byte) bool {
			calls++
			clear(key)
			clear(value)
			k.write(0, "c=1")
			require.NoError(k, v.Sync(k.Ctx()))
			return false
		}))
		require.Equal(k, 1, calls)
		k.requireContents(v, "a=1", "b=1", "c=1")

		ctx, cancel := context.WithCancel(k.Ctx())
		require.ErrorIs(k, v.Range(ctx, func(_, _ []byte) bool { cancel(); return true }), context.Canceled)
	})
}

func TestConcurrentSyncsShareRequestsAndSeeTheirWrites(t *testing.T) {
	inBubble(t, func(k *kit) {
		v := k.loadedView()
		slow := k.cluster.Inject(txntest.Fault{Key: int16(kmsg.ListOffsets), Node: txntest.AnyNode, Action: txntest.Delay, Delay: time.Second, Times: -1})
		var callers sync.WaitGroup
		for i := range 50 {
			bubble.Pass(10 * time.Millisecond)
			key := fmt.Sprint(i)
			k.write(0, key+"=1")
			callers.Go(func() {
				began := time.Now()
				assert.NoError(k, v.Sync(k.Ctx()))
				assert.False(k, v.Status().SyncedAt.Before(began))
				_, ok, _ := v.Get(k.Ctx(), []byte(key))
				assert.True(k, ok)
			})
		}
		callers.Wait()
		require.Positive(k, slow.Hits())
		require.LessOrEqual(k, slow.Hits(), 2*2, "two goals, on up to two leaders")
	})
}

func TestStoppedViewServesWhatItHasAndCanRunAgain(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1")
		v := k.newView()
		_, _, err := v.Get(k.Within(time.Second), []byte("a"))
		require.ErrorContains(k, err, "Run has not been called")
		stop := k.run(v)
		k.requireContents(v, "a=1")
		require.ErrorIs(k, v.Run(k.Ctx()), state.ErrRunning)

		stop()
		k.write(0, "a=2")
		require.ErrorIs(k, v.Sync(k.Ctx()), state.ErrStopped)
		k.requireContents(v, "a=1")
		st := v.Status()
		st.SyncedAt = st.SyncedAt.UTC().Truncate(time.Hour)
		text, err := json.Marshal(st)
		require.NoError(k, err)
		require.JSONEq(k, `{"loaded":true,"keys":1,"bytes":2,"synced_at":"2000-01-01T00:00:00Z","err":"state: run in topic \"t\": the view has stopped"}`, string(text))

		k.run(v)
		bubble.Pass(time.Second)
		k.requireContents(v, "a=2")
		require.NoError(k, v.Status().Err)
	})
}

func TestRunFailsIfItCanNeverLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, "described", "hidden", "read"), txntest.Superuser("PLAIN", "admin", "p"),
			txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("PLAIN", "user", "p",
				allow("described", kmsg.ACLOperationDescribe), allow("missing", kmsg.ACLOperationRead), allow("read", kmsg.ACLOperationRead))))
		nc, err := netclient.New(kgo.SeedBrokers(c.ListenAddrs()...), kgo.Dialer(testkit.DialerOf(t, c.Opts())), kgo.SASL(plain.Auth{User: "user", Pass: "p"}.AsMechanism()))
		require.NoError(t, err)
		defer nc.Close()
		start := func(topic string) (*view, chan error) {
			v, err := state.NewView(nc, topic, state.Bytes())
			require.NoError(t, err)
			result := make(chan error, 1)
			go func() { result <- v.Run(t.Context()) }()
			return v, result
		}
		for topic, want := range map[string]struct {
			err  error
			text string
		}{
			"described": {kerr.TopicAuthorizationFailed, "READ"},
			"hidden":    {kerr.TopicAuthorizationFailed, "READ"},
			"missing":   {kerr.UnknownTopicOrPartition, "create it first"},
		} {
			v, result := start(topic)
			_, _, err := v.Get(t.Context(), []byte("a"))
			require.ErrorIs(t, err, state.ErrStopped, topic)
			require.ErrorIs(t, err, want.err, topic)
			require.ErrorContains(t, <-result, want.text, topic)
		}

		v, result := start("read")
		require.NoError(t, v.Sync(t.Context()), "READ is enough")
		nc.Close()
		require.ErrorIs(t, <-result, kgo.ErrClientClosed)
	})
}

func allow(topic string, op kmsg.ACLOperation) kfake.ACL {
	return kfake.ACL{Resource: kmsg.ACLResourceTypeTopic, Name: topic, Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: op, Allow: true}
}

func TestInvalidArgumentsAreRejected(t *testing.T) {
	inBubble(t, func(k *kit) {
		nc := k.Client()
		errOf := func(_ *view, err error) error { return err }
		withOpt := func(o kgo.Opt) error { return errOf(state.NewView(nc, "t", state.Bytes(), o)) }
		var zero view
		_, _, getErr := zero.Get(k.Ctx(), nil)
		for text, err := range map[string]error{
			"the netclient is nil":                 errOf(state.NewView(nil, "t", state.Bytes())),
			"the codec is nil":                     errOf(state.NewView[[]byte](nc, "t", nil)),
			"a topic's name":                       errOf(state.NewView(nc, "a b", state.Bytes())),
			"option 1 is nil":                      withOpt(nil),
			"kgo.ConsumerGroup: a view joins":      withOpt(kgo.ConsumerGroup("g")),
			"kgo.ProducerLinger: a view writes":    withOpt(kgo.ProducerLinger(0)),
			"kgo.FetchIsolationLevel: a view read": withOpt(kgo.FetchIsolationLevel(kgo.ReadUncommitted())),
			"max fetch wait":                       withOpt(kgo.FetchMaxWait(time.Nanosecond)),
			"the function is nil":                  k.newView().Range(k.Ctx(), nil),
			"get in topic":                         getErr,
			"run in topic":                         zero.Run(k.Ctx()),
			"sync in topic":                        zero.Sync(k.Ctx()),
		} {
			require.ErrorIs(k, err, state.ErrInvalid, text)
			require.ErrorContains(k, err, text)
		}
	})
}

func TestCodecsReadWhatTheyWrite(t *testing.T) {
	data, err := state.JSON[[]int]().Encode([]int{1, 2})
	require.NoError(t, err)
	data, err = state.Bytes().Encode(data)
	require.NoError(t, err)
	value, err := state.JSON[[]int]().Decode(data)
	require.NoError(t, err)
	require.Equal(t, []int{1, 2}, value)
}

func TestViewLoadsALogWhoseFirstRecordsAreDeleted(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1", "b=1")
		k.write(1, "c=1")
		var upTo kadm.Offsets
		upTo.AddOffset(k.Topic, 0, 1, -1)
		upTo.AddOffset(k.Topic, 1, 1, -1)
		_, err := k.admin().DeleteRecords(k.Ctx(), upTo)
		require.NoError(k, err)
		v := k.loadedView()
		k.requireContents(v, "b=1")
		k.write(1, "d=1")
		bubble.Pass(time.Second)
		k.requireContents(v, "b=1", "d=1")
		require.Empty(k, warningsIn(&k.log))
	})
}

// Rule 3.
func TestNewPartitionIsReadWhileATransactionHoldsTheGoal(t *testing.T) {
	inBubble(t, func(k *kit) {
		v := k.loadedView()
		end := k.begin("-1", 0, "a=1")
		defer end(kgo.TryAbort)
		bubble.Pass(15 * time.Second)
		_, err := k.admin().UpdatePartitions(k.Ctx(), 3, k.Topic)
		require.NoError(k, err)
		k.writer.PurgeTopicsFromClient(k.Topic)
		k.write(1, "b=1")
		k.write(2, "c=1")
		bubble.Pass(2 * time.Minute)
		k.requireContents(v, "b=1", "c=1")
	})
}

func TestSyncReturnsAsSoonAsALongTransactionHasEnded(t *testing.T) {
	inBubble(t, func(k *kit) {
		v := k.loadedView()
		end := k.begin("-1", 0, "a=1")
		bubble.Pass(20 * time.Second)
		end(kgo.TryCommit)
		bubble.Pass(time.Millisecond)
		start := time.Now()
		require.NoError(k, v.Sync(k.Ctx()))
		require.Less(k, time.Since(start), 100*time.Millisecond)
	})
}

// Rule 2. If every fetch from the leader's own disk is empty, compaction has removed the log's last records.
func TestLoadPassesOnlyAConfirmedGap(t *testing.T) {
	for name, c := range map[string]struct {
		emptyFetches int
		tieredBelow  int64
		want         []string
	}{
		"gap":                 {2, 0, nil},
		"one empty response":  {1, 0, []string{"a=1"}},
		"slow tiered storage": {20, 1, []string{"a=1"}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(k *kit) {
				k.write(0, "a=1")
				empty := k.Net.Inject(faultnet.EmptyFetches(c.emptyFetches, func(*kmsg.FetchRequest) bool { return true }))
				k.Net.Inject(faultnet.TieredBelow(c.tieredBelow))
				k.requireContents(k.loadedView(), c.want...)
				require.Equal(k, c.emptyFetches, empty.Hits())
			})
		})
	}
}
