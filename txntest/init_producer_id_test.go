package txntest_test

import (
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/ktxn/ktxn/txntest"
)

// The new owner commits or aborts with the new identity. The former one is fenced.
func TestKeepPrepared(t *testing.T) {
	t.Parallel()
	for _, v := range []int16{4, 5} {
		for _, commit := range []bool{true, false} {
			c := oneNode(t, txntest.KIP939())
			r := newRaw(t, c, "id")
			o := r.init()
			r.work(o, 0, "x", v)

			r.edit = keep
			resp := r.tryInit()
			require.Zero(t, resp.ErrorCode)
			require.Equal(t, o, ongoing(resp))
			require.Equal(t, o.plus(1), identityOf(resp))
			resp = r.tryInit() // the recovering process died as well
			require.Equal(t, o, ongoing(resp), "the pair that ran the transaction")
			recovered := identityOf(resp)
			require.Equal(t, o.plus(2), recovered)
			s := r.describe()
			require.Equal(t, "Ongoing", s.State)
			require.Equal(t, recovered, ownerOf(s))

			for _, old := range []owner{o, o.plus(1)} {
				code, _ := r.endTxn(old, commit, v)
				require.Equal(t, kerr.ProducerFenced.Code, code)
				require.Equal(t, kerr.InvalidProducerEpoch.Code, r.produce(old, 1, "zombie", 12))
				require.Equal(t, kerr.ProducerFenced.Code, r.add(old))
			}
			require.Empty(t, committed(t, c))

			code, next := r.endTxn(recovered, commit, v)
			require.Zero(t, code)
			want := []string{"x"}
			if !commit {
				want = nil
			}
			require.Equal(t, want, nilIfEmpty(committed(t, c)))
			code, again := r.endTxn(recovered, commit, v)
			require.Zero(t, code, "an end may be repeated")
			require.Equal(t, next, again)
			code, _ = r.endTxn(recovered, !commit, v)
			require.Equal(t, kerr.InvalidTxnState.Code, code)
			if v < 5 {
				next = recovered
			} else {
				require.Equal(t, recovered.plus(1), next)
			}

			// kfake's epoch has caught up, so ordinary transactions work again.
			r.work(next, 0, "y", v)
			code, _ = r.endTxn(next, true, v)
			require.Zero(t, code)
			require.Equal(t, append(want, "y"), committed(t, c))
		}
	}
}

func nilIfEmpty(s []string) []string {
	if len(s) == 0 {
		return nil
	}
	return s
}

// It succeeds: the transaction may have been committed already.
func TestKeepPreparedWithoutATransaction(t *testing.T) {
	t.Parallel()
	r := newRaw(t, oneNode(t, txntest.KIP939()), "id")
	r.edit = keep
	resp := r.tryInit()
	require.Zero(t, resp.ErrorCode)
	require.Equal(t, owner{-1, -1}, ongoing(resp))
	o := identityOf(resp)
	r.work(o, 0, "x", 5)
	code, _ := r.endTxn(o, true, 5)
	require.Zero(t, code)
	resp = r.tryInit()
	require.Zero(t, resp.ErrorCode)
	require.Equal(t, owner{-1, -1}, ongoing(resp))
	require.Equal(t, o.plus(2), identityOf(resp))
}

// The transaction's markers would not cover the new identity's writes.
func TestRecoveredTransactionAcceptsNoWork(t *testing.T) {
	t.Parallel()
	c := oneNode(t, txntest.KIP939(), txntest.KIP1309())
	r := newRaw(t, c, "id")
	o := r.init()
	r.work(o, 0, "a", 5)
	r.edit = keep
	n := identityOf(r.tryInit())
	require.Equal(t, kerr.InvalidTxnState.Code, r.produce(n, 0, "b", 12))
	require.Equal(t, kerr.InvalidTxnState.Code, r.add(n))
	require.Equal(t, kerr.InvalidTxnState.Code, addOffsets(r, n))
	require.Equal(t, kerr.InvalidTxnState.Code, commitOffset(r, n, 5, 3))
	require.Equal(t, kerr.InvalidProducerEpoch.Code, commitOffset(r, o, 5, 4))
	require.Zero(t, r.heartbeat(n))
	code, _ := r.endTxn(n, true, 5)
	require.Zero(t, code)
	require.Equal(t, []string{"a"}, committed(t, c))
}

// The new owner gets another producer ID.
func TestKeepPreparedAtTheLastEpoch(t *testing.T) {
	t.Parallel()
	c := oneNode(t, txntest.KIP939())
	r := newRaw(t, c, "id")
	o := r.init()
	r.work(o, 0, "a", 5)
	r.edit = keep
	require.Equal(t, o.plus(1), identityOf(r.tryInit()))
	c.SetRecoveredEpoch("id", math.MaxInt16-2)
	n := identityOf(r.tryInit())
	require.Equal(t, owner{o.id, math.MaxInt16 - 1}, n)
	resp := r.tryInit()
	require.Equal(t, o, ongoing(resp))
	n = identityOf(resp)
	require.NotEqual(t, o.id, n.id)
	require.Zero(t, n.epoch)
	code, next := r.endTxn(n, true, 5)
	require.Zero(t, code)
	require.Equal(t, []string{"a"}, committed(t, c))
	require.Zero(t, r.produce(next, 0, "b", 12))
	code, _ = r.endTxn(next, true, 5)
	require.Zero(t, code)
	require.Equal(t, []string{"a", "b"}, committed(t, c))
}

func TestTwoPhaseCommitWithoutTheOption(t *testing.T) {
	t.Parallel()
	r := newRaw(t, oneNode(t, txntest.KIP1309()), "id")
	o := r.init()
	r.work(o, 0, "x", 5)
	r.edit = twoPhase
	require.Equal(t, kerr.TransactionalIDAuthorizationFailed.Code, r.tryInit().ErrorCode)
	r.edit = keep
	require.Equal(t, kerr.UnsupportedVersion.Code, r.tryInit().ErrorCode)
	require.Equal(t, "Ongoing", r.describe().State, "left alone")
}

// Two-phase transactions have no timeout.
func TestTransactionTimeouts(t *testing.T) {
	t.Parallel()
	for _, v := range []int16{4, 5} {
		c := oneNode(t, txntest.KIP939())
		r := newRaw(t, c, "id")
		r.timeout = 100 * time.Second
		o := r.init()
		r.work(o, 0, "x", v)
		c.Advance(80 * time.Second)
		require.Equal(t, "Ongoing", r.describe().State)
		c.Advance(20 * time.Second)
		require.Equal(t, "CompleteAbort", r.describe().State)
		if v == 5 {
			for _, who := range []owner{o, o.plus(1)} {
				code, _ := r.endTxn(who, true, v)
				require.Equal(t, kerr.InvalidTxnState.Code, code)
			}
			code, next := r.endTxn(o, false, v)
			require.Zero(t, code)
			require.Equal(t, o.plus(1), next)
		} else {
			for _, commit := range []bool{true, false} {
				code, _ := r.endTxn(o, commit, v)
				require.Equal(t, kerr.ProducerFenced.Code, code)
			}
		}
		require.Equal(t, kerr.InvalidProducerEpoch.Code, r.produce(o, 1, "y", 12))
		require.Equal(t, o.plus(1), r.init(o), "the owner recovers")

		r.edit = twoPhase
		o = r.init()
		require.EqualValues(t, math.MaxInt32, r.describe().TimeoutMillis)
		r.work(o, 0, "z", v)
		c.Advance(365 * 24 * time.Hour)
		require.Equal(t, "Ongoing", r.describe().State)
		code, _ := r.endTxn(o, true, v)
		require.Zero(t, code)
		require.Equal(t, []string{"z"}, committed(t, c))
	}
}

func TestAbortWithoutEpochBump(t *testing.T) {
	t.Parallel()
	c := oneNode(t, txntest.AbortWithoutEpochBump())
	r := newRaw(t, c, "id")
	o := r.init()
	require.Zero(t, r.add(o))
	require.Equal(t, kerr.ConcurrentTransactions.Code, r.tryInit().ErrorCode)
	require.Zero(t, r.add(o), "the owner is not fenced yet")
	require.Equal(t, o.plus(1), r.init())
	require.Equal(t, kerr.ProducerFenced.Code, r.add(o))

	_, err := txntest.Start(txntest.AbortWithoutEpochBump(), txntest.TransactionVersion(2))
	require.ErrorContains(t, err, "cannot be combined")
}

// kfake forgets an ID that is not used. Its owner gets a new identity.
func TestExpiredTransactionalID(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := oneNode(t, txntest.InMemory(), txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transactional.id.expiration.ms": "1000"})))
		r := newRaw(t, c, "id")
		o := r.init(r.init())
		time.Sleep(time.Minute) // the bubble's clock
		next := r.init(o)
		require.Zero(t, next.epoch)
		require.NotEqual(t, o.id, next.id)
		r.work(next, 0, "x", 5)
		code, _ := r.endTxn(next, true, 5)
		require.Zero(t, code)
		require.Equal(t, []string{"x"}, committed(t, c))
	})
}
