package txnsession_test

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestLeftovers(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		k.manyPrepared(3)
		k.open("else", "x")
		c := k.committer()
		left, err := c.Leftovers(k.Ctx(), k.id("txn-"))
		require.NoError(t, err)
		require.Len(t, left, 3)
		for i, l := range left {
			require.Equal(t, k.id(fmt.Sprintf("txn-%03d", i)), l.TransactionalID)
			require.Equal(t, "Ongoing", l.State)
			require.Equal(t, time.Minute, l.Timeout)
			require.Equal(t, map[string][]int32{k.Topic: {int32(i)}}, l.Partitions)
			require.Positive(t, l.StartMillis)
		}
		for _, r := range c.AbortLeftovers(k.Ctx(), left) {
			require.NoError(t, r.Err)
			require.Equal(t, txnsession.WasAborted, r.Status)
		}
		k.AwaitMarkers()
		left, err = c.Leftovers(k.Ctx(), k.mark)
		require.NoError(t, err)
		require.Len(t, left, 1)
		require.Equal(t, k.id("else"), left[0].TransactionalID)
		require.Empty(t, k.committed())
		_, err = c.Leftovers(ended(), "")
		require.Error(t, err)
	})
}

// A leftover that was committed after it was listed is not reported as aborted.
func TestAbortLeftoversFindsACommitted(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		prepared := k.manyPrepared(2)
		var done, failed int
		c := k.committer(txnsession.OnProgress(func(d, f int) { done, failed = d, f }))
		left, err := c.Leftovers(k.Ctx(), k.id("txn-"))
		require.NoError(t, err)
		require.NoError(t, c.Commit(k.Ctx(), prepared[:1]).FirstErr())
		require.Equal(t, []int{1, 0}, []int{done, failed})
		k.AwaitMarkers()
		results := c.AbortLeftovers(k.Ctx(), left)
		require.Equal(t, []int{2, 1}, []int{done, failed})
		require.Equal(t, txnsession.WasCommitted, results[0].Status)
		require.Error(t, results[0].Err)
		require.Equal(t, results[0].Err, results.FirstErr())
		require.Equal(t, txnsession.WasAborted, results[1].Status)
	})
}

// A transaction whose coordinator moves while it is listed is described by the next one.
func TestLeftoverWhoseCoordinatorMoves(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		k.manyPrepared(3)
		for _, code := range []*kerr.Error{kerr.NotCoordinator, kerr.CoordinatorLoadInProgress, kerr.CoordinatorNotAvailable} {
			moved := k.rewrite(kmsg.DescribeTransactions, 2, func(_ kmsg.Request, r kmsg.Response) {
				st := &r.(*kmsg.DescribeTransactionsResponse).TransactionStates[0]
				*st = kmsg.DescribeTransactionsResponseTransactionState{TransactionalID: st.TransactionalID, ErrorCode: code.Code}
			})
			left, err := k.committer().Leftovers(k.Ctx(), "")
			require.NoError(t, err)
			require.Equal(t, 2, moved.Hits())
			require.Len(t, left, 3)
		}
	})
}

// Kafka allows any characters in a transactional ID.
func TestLeftoverWithLineBreaks(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s, _ := k.open("lines\nof an id\n", "r")
		for _, prefix := range []string{"lines", "lines\nof"} {
			left, err := k.committer().Leftovers(k.Ctx(), k.mark+prefix)
			require.NoError(t, err)
			require.Len(t, left, 1)
			require.Equal(t, s.TransactionalID(), left[0].TransactionalID)
		}
	})
}

func TestLeftoverAsText(t *testing.T) {
	l := txnsession.Leftover{
		PreparedTxn: txnsession.PreparedTxn{
			TransactionalID: "sink-7", ProducerID: 4711, ProducerEpoch: 3, TransactionVersion: 2, StartMillis: 1796048110030,
		},
		State: "Ongoing", Timeout: time.Minute,
		Partitions: map[string][]int32{"out": {0, 2}, "audit": {1}},
	}
	require.Equal(t, "sink-7: Ongoing since 2026-11-30T14:15:10Z, timeout 1m0s, producer 4711:3, partitions audit[1] out[0 2]", fmt.Sprint(l))
	require.Equal(t, "sink-7: Ongoing, timeout 0s, producer 0:0, partitions none",
		txnsession.Leftover{PreparedTxn: txnsession.PreparedTxn{TransactionalID: "sink-7"}, State: "Ongoing"}.String())

	text, err := json.Marshal(l)
	require.NoError(t, err)
	require.JSONEq(t, `{
		"prepared": "ktxn1:4711:3:2:1796048110030:::sink-7",
		"transactional_id": "sink-7", "producer_id": 4711, "producer_epoch": 3, "start_millis": 1796048110030,
		"state": "Ongoing", "timeout_millis": 60000, "partitions": {"out": [0, 2], "audit": [1]}
	}`, string(text))
	var back txnsession.Leftover
	require.NoError(t, json.Unmarshal(text, &back))
	require.Equal(t, l, back)
	for _, bad := range []string{`"ktxn1:4711:3:2:0:::sink-7"`, `{}`, `{"prepared": "x"}`, `7`} {
		require.Error(t, json.Unmarshal([]byte(bad), &back), bad)
		require.Equal(t, l, back, "an error leaves the value alone")
	}
	require.NoError(t, json.Unmarshal([]byte("null"), &back))
	require.Equal(t, l, back)
}

// cleanUp is a snippet of docs/reference/prepared-transactions.md.
func cleanUp(ctx context.Context, committer *txnsession.Committer) error {
	left, err := committer.Leftovers(ctx, "sink-7-") // open transactions of these IDs
	if err != nil {
		return err
	}
	for _, l := range left {
		fmt.Println(l) // ID, state, start, timeout, partitions
	}
	return committer.AbortLeftovers(ctx, left).FirstErr()
}

func TestCleanUpAbortsOnlyItsPrefix(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Begin(e.Initialized("sink-7-0"), "abandoned")
		e.Write("blocked")
		e.Begin(e.Initialized("sink-70-0"), "in progress")
		e.RequireCommitted("orders")

		committer, err := txnsession.NewCommitter(e.Client)
		require.NoError(t, err)
		require.NoError(t, cleanUp(t.Context(), committer))
		e.RequireCommitted("orders", "blocked")
		e.RequireOpen("sink-70-0")
	})
}

// docs/reference/prepared-transactions.md advises a prefix that matches only dead writers.
func TestAbortedLeftoverOfARunningWriterTearsItsTransactionBeforeTV2(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		session := e.Initialized("sink-7-0")
		p := e.Begin(session, "tea")
		if isFollowed {
			e.Initialized("sink-7-0")
		}
		committer, err := txnsession.NewCommitter(e.Client)
		require.NoError(t, err)
		require.NoError(t, cleanUp(t.Context(), committer))
		p.Produce(t.Context(), &kgo.Record{Topic: "payments", Value: []byte("250")}, nil)
		require.Equal(t, !isFollowed, session.Commit(t.Context()) == nil)
		e.RequireOrders("")
		e.RequireCommitted("payments", bubble.IfFollowed(isFollowed, nil, []string{"250"})...)
	}, txntest.TransactionVersion(0))
}
