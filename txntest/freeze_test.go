package txntest_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// coordinator returns the coordinator that r's node names. A frozen node would not respond.
func (r *raw) coordinator() int32 {
	r.t.Helper()
	find := kmsg.NewPtrFindCoordinatorRequest()
	find.CoordinatorType, find.CoordinatorKeys = 1, []string{r.id}
	return r.call(find).(*kmsg.FindCoordinatorResponse).Coordinators[0].NodeID
}

// A woken node describes the previous transaction. Before TV2 it even mistakes
// the next transaction's commit for a retry of the previous one.
func TestWokenNodeRespondsFromItsSnapshot(t *testing.T) {
	t.Parallel()
	for version, toCommit := range map[int16]int16{5: kerr.InvalidTxnState.Code, 4: 0} {
		t.Run("EndTxn v"+strconv.Itoa(int(version)), func(t *testing.T) {
			c := txntest.NewCluster(t, txntest.SeedTopics(1, "t"), txntest.TransactionVersion(2*(version-4)))
			require.NoError(t, c.MoveCoordinator("id", 1))
			require.NoError(t, c.MoveLeader("t", 0, 2))
			one, two := newRaw(t, c, "id"), newRaw(t, c, "id")
			one.node, two.node = 1, 2
			o := one.init()
			work := func(r *raw, sequence int32, value string) {
				if version < 5 {
					require.Zero(t, untilReady(t, func() int16 { return r.add(o) }))
				}
				require.Zero(t, untilReady(t, func() int16 { return two.produce(o, sequence, value, version+7) }))
			}
			work(one, 0, "first")
			code, next := one.endTxn(o, true, version)
			require.Zero(t, code)
			sequence := int32(1)
			if version >= 5 {
				o, sequence = next, 0
			}

			require.NoError(t, c.FreezeNode(1))
			require.Error(t, c.FreezeNode(1))
			require.EqualValues(t, 2, two.coordinator())
			work(two, sequence, "second")
			before := c.Requests(int16(kmsg.EndTxn))
			codes := make(chan int16, 1)
			go func() {
				code, _ := one.endTxn(o, true, version)
				codes <- code
			}()
			require.Eventually(t, func() bool { return c.Requests(int16(kmsg.EndTxn)) > before },
				20*time.Second, time.Millisecond, "the request is in flight")
			require.Empty(t, codes)

			require.NoError(t, c.WakeNode(1, 3))
			require.Error(t, c.WakeNode(1, 3))
			require.Equal(t, toCommit, <-codes)
			require.Equal(t, "CompleteCommit", one.describe().State)
			require.Equal(t, o, ownerOf(one.describe()))
			require.Equal(t, kerr.NotCoordinator.Code, one.describe().ErrorCode, "it has learned that another node coordinates the ID")
			require.EqualValues(t, 2, two.coordinator())
			require.Equal(t, "Ongoing", two.describe().State)
			code, _ = two.endTxn(o, true, version)
			require.Zero(t, code)
			require.Equal(t, []string{"first", "second"}, committed(t, c))
		})
	}
}

func TestWokenNodeWritesNothing(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.SeedTopics(1, "t"))
	require.NoError(t, c.MoveCoordinator("id", 1))
	r := newRaw(t, c, "id")
	r.node = 1
	o := r.init()
	require.NoError(t, c.MoveLeader("t", 0, 1))
	r.work(o, 0, "x", 5)
	require.NoError(t, c.FreezeNode(1))
	require.NoError(t, c.WakeNode(1, -1))
	code, _ := r.endTxn(o, true, 5)
	require.Equal(t, kerr.NotCoordinator.Code, code)
	require.Equal(t, kerr.NotCoordinator.Code, r.tryInit().ErrorCode)
	require.Equal(t, kerr.NotCoordinator.Code, r.add(o))
	require.Equal(t, "Ongoing", r.describe().State)
	require.Len(t, r.describe().Topics, 1)
	code, _ = r.endTxn(o.plus(1), true, 5)
	require.Equal(t, kerr.ProducerFenced.Code, code)
	require.EqualValues(t, 1, r.coordinator())
	r.node = 2
	require.EqualValues(t, 2, r.coordinator())
	code, _ = r.endTxn(o, true, 5)
	require.Zero(t, code)
	require.Equal(t, []string{"x"}, committed(t, c))
}

// The node's pending requests get no response.
func TestKillFrozenNode(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.SeedTopics(1, "t"))
	require.Error(t, c.FreezeNode(3))
	require.Error(t, c.WakeNode(0, 0))
	require.NoError(t, c.FreezeNode(0))
	errs := make(chan error, 1)
	r := newRaw(t, c, "id")
	go func() {
		_, err := r.try(kmsg.NewPtrListTransactionsRequest())
		errs <- err
	}()
	require.Eventually(t, func() bool { return c.Requests(int16(kmsg.ApiVersions)) > 0 }, 20*time.Second, time.Millisecond, "it waits")
	require.NoError(t, c.KillNode(0))
	require.Error(t, c.WakeNode(0, 0))
	require.Error(t, <-errs)
	brokers, err := kadm.NewClient(kgoClient(t, c)).ListBrokers(ctxOf(t))
	require.NoError(t, err)
	require.Len(t, brokers, 2)
	require.NoError(t, c.RestartNode(0))
	require.NoError(t, c.FreezeNode(0))
	require.NoError(t, c.RestartNode(0))
	require.Zero(t, newRaw(t, c, "id").call(kmsg.NewPtrListTransactionsRequest()).(*kmsg.ListTransactionsResponse).ErrorCode)
}
