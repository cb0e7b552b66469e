package txnsession_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
)

// manyPrepared returns prepared transactions with a record each. Their sessions are closed.
func (k *kit) manyPrepared(n int) []txnsession.PreparedTxn {
	k.Helper()
	txns := make([]txnsession.PreparedTxn, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			s, err := txnsession.New(k.nc, k.id(fmt.Sprintf("txn-%03d", i)))
			if assert.NoError(k, err) && assert.NoError(k, errors.Join(s.Initialize(k.Ctx()), s.Begin(k.Ctx()), k.writer(s).write(int32(i%4), fmt.Sprint(i)))) {
				txns[i], err = s.Prepare(k.Ctx())
				assert.NoError(k, errors.Join(err, s.Close(k.Ctx())))
			}
		})
	}
	wg.Wait()
	require.False(k, k.Failed())
	return txns
}

func (k *kit) committer(opts ...txnsession.CommitterOpt) *txnsession.Committer {
	k.Helper()
	k.Needs(kafkatest.DescribeTransactions)
	c, err := txnsession.NewCommitter(k.nc, opts...)
	require.NoError(k, err)
	return c
}

func TestCommitterCommitsMany(t *testing.T) {
	each(t, func(t *testing.T, k *kit) {
		txns := k.manyPrepared(100)
		k.Net.Reset()
		k.nc = k.client() // which has no coordinators cached
		done := 0
		c := k.committer(txnsession.MaxInFlight(16), txnsession.OnProgress(func(d, failed int) {
			done++
			require.Equal(t, done, d)
			require.Zero(t, failed)
		}))
		twice := append(slices.Clone(txns), txns[7])
		results := c.Commit(k.Ctx(), twice)
		require.NoError(t, results.FirstErr())
		for i, r := range results {
			require.Equal(t, twice[i], r.Txn)
			require.Equal(t, txnsession.WasCommitted, r.Status)
			require.Equal(t, txnsession.Committed, r.Outcome.Verdict)
		}
		require.Equal(t, len(twice), done)
		require.Equal(t, len(txns), k.Requests(kmsg.EndTxn), "one request for each transaction")
		require.Zero(t, k.Requests(kmsg.Produce)+k.Requests(kmsg.Fetch))
		require.Less(t, k.Requests(kmsg.FindCoordinator), 20, "coordinators are looked up together")
		require.Len(t, k.committed(), len(txns))
		done = 0
		require.NoError(t, c.Commit(k.Ctx(), txns[:10]).FirstErr(), "committed before is committed")
	})
}

// forID returns a condition for requests that name a transactional ID.
func forID(id string) func(faultnet.Request) bool {
	return func(r faultnet.Request) bool {
		req, err := r.Decode()
		if err != nil {
			return false
		}
		switch req := req.(type) {
		case *kmsg.EndTxnRequest:
			return req.TransactionalID == id
		case *kmsg.DescribeTransactionsRequest:
			return slices.Contains(req.TransactionalIDs, id)
		}
		return false
	}
}

func TestCommitterResults(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		k.Needs(kafkatest.DescribeTransactions)
		txns := k.manyPrepared(4)
		require.NoError(t, k.resume(txns[1]).Abort(k.Ctx()))
		txns[2].Witness = txnsession.Witness{}
		forgotten := forID(txns[2].TransactionalID)
		for key, code := range map[kmsg.Key]*kerr.Error{kmsg.EndTxn: kerr.InvalidProducerIDMapping, kmsg.DescribeTransactions: kerr.TransactionalIDNotFound} {
			k.Net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Action: faultnet.Answer, Code: code.Code, Times: forever, Match: forgotten})
		}
		invalid := txnsession.PreparedTxn{TransactionalID: "x", ProducerID: -5}
		var failed int
		results := k.committer(txnsession.OnProgress(func(_, f int) { failed = f })).Commit(k.Ctx(), append(txns, invalid, txnsession.PreparedTxn{}))
		require.Equal(t, 4, failed)
		require.Error(t, results.FirstErr())
		for i, want := range []txnsession.CommitStatus{
			txnsession.WasCommitted, txnsession.WasAborted, txnsession.OutcomeUnknown, txnsession.WasCommitted, txnsession.NotTried, txnsession.NotTried,
		} {
			require.Equal(t, want, results[i].Status, "%d: %v", i, results[i].Err)
		}
		require.True(t, txnsession.IsNotCommitted(results[1].Err), "%v", results[1].Err)
		require.ErrorIs(t, results[2].Err, txnsession.ErrOutcomeLost)
		require.ErrorContains(t, results[5].Err, "nothing is prepared")
	})
}

func TestCommitterStopsWhenCanceled(t *testing.T) {
	t.Parallel()
	embedded(t, func(t *testing.T, k *kit) {
		txns := k.manyPrepared(20)
		held := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.Delay, Times: forever, Skip: 5})
		c := k.committer(txnsession.MaxInFlight(4))
		count := make(map[txnsession.CommitStatus]int)
		for r := range c.CommitSeq(k.until(held, 1), slices.Values(txns)) {
			count[r.Status]++
			if r.Status == txnsession.NotTried {
				require.True(t, txnsession.NeverSent(r.Err), "%v", r.Err)
				require.ErrorIs(t, r.Err, context.DeadlineExceeded)
			}
		}
		require.Equal(t, 20, count[txnsession.WasCommitted]+count[txnsession.OutcomeUnknown]+count[txnsession.NotTried])
		require.Positive(t, count[txnsession.NotTried])
		require.LessOrEqual(t, count[txnsession.OutcomeUnknown], 4)
		require.Positive(t, count[txnsession.WasCommitted])
		k.Net.Reset()
		held.Remove()
		require.NoError(t, c.Commit(k.Ctx(), txns).FirstErr())
		require.Len(t, k.committed(), 20)
	})
}

// The sequence is read as results are taken, so a caller may leave the loop.
func TestCommitSeqMayBeLeft(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		txns := k.manyPrepared(10)
		c := k.committer(txnsession.MaxInFlight(2))
		read := 0
		for r := range c.CommitSeq(k.Ctx(), func(yield func(txnsession.PreparedTxn) bool) {
			for _, p := range txns {
				read++
				if !yield(p) {
					return
				}
			}
		}) {
			require.Equal(t, txnsession.WasCommitted, r.Status)
			break
		}
		require.Less(t, read, 10)
		require.NoError(t, c.Commit(k.Ctx(), txns).FirstErr())
	})
}

// What was not tried names the call that did not try it.
func TestNotTriedNamesTheCall(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		c := k.committer()
		p := txnsession.PreparedTxn{TransactionalID: "id", ProducerID: 1, TransactionVersion: 2}
		var e *txnsession.Error
		require.ErrorAs(t, c.AbortLeftovers(ended(), []txnsession.Leftover{{PreparedTxn: p}}).FirstErr(), &e)
		require.Equal(t, "abort", e.Op)
		require.ErrorAs(t, c.Commit(ended(), []txnsession.PreparedTxn{p}).FirstErr(), &e)
		require.Equal(t, "commit", e.Op)
	})
}
