package txntest_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
)

// requireNotAdded requires the error that a request's version gets for a partition that is not in the transaction.
//
// Kafka verifies the writes of all clients in batches, and the version of a batch's first request decides between two
// codes for all of them. On a shared cluster, that request can be another test's, so requireNotAdded then asks again.
func requireNotAdded(t *testing.T, want *kerr.Error, send func() int16) {
	t.Helper()
	const attempts = 20
	for range attempts {
		code := send()
		if code == want.Code {
			return
		}
		require.Contains(t, []int16{kerr.InvalidTxnState.Code, kerr.TransactionAbortable.Code}, code)
	}
	require.Failf(t, "the code does not fit the version", "none of %d responses was %s", attempts, want.Message)
}

// Covers only first responses that do not depend on how fast markers are written.
func TestEndTxnResponses(t *testing.T) {
	t.Parallel()
	const anyTV, preTV2, tv2 = 0, 4, 5
	for _, c := range []struct {
		name    string
		version int16
		run     func(t *testing.T, r *raw, o owner, v int16)
	}{
		{"commit, again, abort", anyTV, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			code, next := r.endTxn(o, true, v)
			require.Zero(t, code)
			if v >= tv2 {
				require.Equal(t, o.plus(1), next)
			}
			code, again := r.endTxnUntilDone(o, true, v)
			require.Zero(t, code)
			require.Equal(t, next, again)
			code, _ = r.endTxn(o, false, v)
			require.Equal(t, kerr.InvalidTxnState.Code, code)
		}},
		{"abort, again, commit", anyTV, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			code, next := r.endTxn(o, false, v)
			require.Zero(t, code)
			code, again := r.endTxnUntilDone(o, false, v)
			require.Zero(t, code)
			require.Equal(t, next, again)
			code, _ = r.endTxn(o, true, v)
			require.Equal(t, kerr.InvalidTxnState.Code, code)
		}},
		{"nothing, commit", anyTV, func(t *testing.T, r *raw, o owner, v int16) {
			code, _ := r.endTxn(o, true, v)
			require.Equal(t, kerr.InvalidTxnState.Code, code)
		}},
		{"nothing, abort", tv2, func(t *testing.T, r *raw, o owner, v int16) {
			code, next := r.endTxn(o, false, v)
			require.Zero(t, code)
			require.Equal(t, o.plus(1), next)
		}},
		{"nothing, abort", preTV2, func(t *testing.T, r *raw, o owner, v int16) {
			code, _ := r.endTxn(o, false, v)
			require.Equal(t, kerr.InvalidTxnState.Code, code)
		}},
		{"the next epoch with nothing open", tv2, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			r.endTxnUntilDone(o, true, v)
			r.endTxnUntilDone(o, true, v)
			code, _ := r.endTxn(o.plus(1), true, v)
			require.Equal(t, kerr.InvalidTxnState.Code, code)
			code, next := r.endTxnUntilDone(o.plus(1), false, v)
			require.Zero(t, code)
			require.Equal(t, o.plus(2), next)
		}},
		{"the last epoch once the next transaction has begun, and has ended", tv2, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			r.endTxnUntilDone(o, true, v)
			r.work(o.plus(1), 0, "y", v)
			code, _ := r.endTxn(o, true, v)
			require.Equal(t, kerr.ProducerFenced.Code, code)
			r.endTxnUntilDone(o.plus(1), true, v)
			code, _ = r.endTxnUntilDone(o, true, v)
			require.Equal(t, kerr.ProducerFenced.Code, code)
		}},
		{"a late copy before TV2 ends the next transaction", preTV2, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			r.endTxnUntilDone(o, true, v)
			r.work(o, 1, "y", v)
			code, _ := r.endTxnUntilDone(o, true, v)
			require.Zero(t, code)
			code, _ = r.endTxnUntilDone(o, false, v)
			require.Equal(t, kerr.InvalidTxnState.Code, code)
		}},
		{"after another InitProducerId during a transaction", anyTV, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			require.Equal(t, kerr.ConcurrentTransactions.Code, r.tryInit().ErrorCode)
			next := r.init()
			require.Equal(t, o.plus(2), next)
			for _, who := range []owner{o, o.plus(1)} {
				for _, commit := range []bool{true, false} {
					code, _ := r.endTxn(who, commit, v)
					require.Equal(t, kerr.ProducerFenced.Code, code, "%v commit %t", who, commit)
				}
			}
			require.Equal(t, kerr.InvalidProducerEpoch.Code, r.produce(o, 1, "z", 11))
		}},
		{"committed, then another InitProducerId", anyTV, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			r.endTxnUntilDone(o, true, v)
			r.init()
			code, _ := r.endTxnUntilDone(o, true, v)
			require.Equal(t, kerr.ProducerFenced.Code, code)
		}},
		{"strangers", anyTV, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			code, _ := r.endTxn(owner{o.id + 1, o.epoch}, true, v)
			require.Equal(t, kerr.InvalidProducerIDMapping.Code, code)
			code, _ = r.endTxn(o.plus(7), true, v)
			require.Equal(t, kerr.ProducerFenced.Code, code)
			other := *r
			other.id += "-other"
			code, _ = other.endTxn(o, true, v)
			require.Equal(t, kerr.InvalidProducerIDMapping.Code, code)
			code, _ = r.endTxnUntilDone(o, true, v)
			require.Zero(t, code)
		}},
		{"a zombie's InitProducerId with its own epoch", anyTV, func(t *testing.T, r *raw, o owner, v int16) {
			next := r.init()
			require.Equal(t, o.plus(1), next)
			require.Equal(t, kerr.ProducerFenced.Code, r.tryInit(o).ErrorCode)
			require.Equal(t, next.plus(1), r.init(next))
			require.Equal(t, next.plus(1), r.init(next), "a retry after a lost response")
		}},
		{"a lost InitProducerId response, followed by transactions", preTV2, func(t *testing.T, r *raw, o owner, v int16) {
			next := r.init(o)
			require.Equal(t, o.plus(1), next)
			r.work(next, 0, "x", v)
			code, _ := r.endTxnUntilDone(next, true, v)
			require.Zero(t, code)
			code, _ = r.endTxnUntilDone(next, true, v)
			require.Zero(t, code)
			require.Equal(t, next, r.init(o))
		}},
		{"its own InitProducerId during a transaction", tv2, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			require.Equal(t, kerr.ConcurrentTransactions.Code, r.tryInit(o).ErrorCode)
			require.Equal(t, o.plus(1), r.init(o))
		}},
		{"its own InitProducerId during a transaction", preTV2, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			require.Equal(t, kerr.ConcurrentTransactions.Code, r.tryInit(o).ErrorCode)
			require.Equal(t, kerr.ProducerFenced.Code, r.initError(o))
			require.Equal(t, "CompleteAbort", r.describe().State)
			require.Equal(t, o.plus(1), ownerOf(r.describe()))
		}},
		{"a zombie's InitProducerId during a transaction", anyTV, func(t *testing.T, r *raw, o owner, v int16) {
			next := r.init(r.init())
			r.work(next, 0, "x", v)
			require.Equal(t, kerr.ConcurrentTransactions.Code, r.tryInit(o).ErrorCode, "it aborts what is not its own")
			require.Equal(t, kerr.ProducerFenced.Code, r.initError(o))
			require.Equal(t, "CompleteAbort", r.describe().State)
			require.Equal(t, next.plus(1), ownerOf(r.describe()))
			code, _ := r.endTxn(next, true, v)
			require.Contains(t, map[int16][]int16{preTV2: {kerr.ProducerFenced.Code}, tv2: {kerr.InvalidTxnState.Code}}[v], code)
		}},
		{"an InitProducerId from the future during a transaction", anyTV, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			require.Equal(t, kerr.ConcurrentTransactions.Code, r.tryInit(o.plus(1)).ErrorCode)
			require.Equal(t, o.plus(2), r.init(o.plus(1)))
		}},
		{"InitProducerId without an identity during a transaction", anyTV, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			require.Equal(t, kerr.ProducerFenced.Code, r.tryInit(owner{o.id + 1, o.epoch}).ErrorCode)
			require.Equal(t, "Ongoing", r.describe().State)
		}},
		{"InitProducerId after the timeout", anyTV, func(t *testing.T, r *raw, _ owner, v int16) {
			r.timeout = time.Second
			o := r.init()
			r.work(o, 0, "x", v)
			require.Eventually(t, func() bool { return r.describe().State == "CompleteAbort" },
				20*time.Second, 20*time.Millisecond, "the coordinator aborts it")
			if v == preTV2 {
				require.Equal(t, kerr.ProducerFenced.Code, r.tryInit(o).ErrorCode)
			} else {
				require.Equal(t, o.plus(1), r.init(o))
			}
		}},
		{"a held identity of a new ID", anyTV, func(t *testing.T, r *raw, o owner, _ int16) {
			other := *r
			other.id += "-other"
			held := owner{o.id, 4}
			first := other.init(held)
			require.NotEqual(t, o.id, first.id)
			require.Zero(t, first.epoch)
			require.Equal(t, kerr.ProducerFenced.Code, other.initError(held))
		}},
		{"half an identity", anyTV, func(t *testing.T, r *raw, o owner, _ int16) {
			require.Equal(t, kerr.InvalidRequest.Code, r.tryInit(owner{o.id, -1}).ErrorCode)
			require.Equal(t, kerr.InvalidRequest.Code, r.tryInit(owner{-1, o.epoch}).ErrorCode)
		}},
		{"offsets", tv2, func(t *testing.T, r *raw, o owner, v int16) {
			require.Eventually(t, func() bool { return commitOffset(r, o, 5, 1) == 0 },
				20*time.Second, 20*time.Millisecond, "the group's coordinator takes them")
			require.Equal(t, "Ongoing", r.describe().State)
			require.Len(t, r.describe().Topics, 1)
			require.Equal(t, "__consumer_offsets", r.describe().Topics[0].Topic)
			code, _ := r.endTxnUntilDone(o, true, v)
			require.Zero(t, code)
		}},
		{"offsets of a group that was not added", preTV2, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			require.Eventually(t, func() bool { return commitOffset(r, o, 4, 1) == kerr.TransactionAbortable.Code },
				20*time.Second, 20*time.Millisecond, "the group's coordinator rejects them")
			requireNotAdded(t, kerr.InvalidTxnState, func() int16 { return commitOffset(r, o, 3, 1) })
		}},
		{"states", tv2, func(t *testing.T, r *raw, o owner, v int16) {
			require.Equal(t, "Empty", r.describe().State)
			r.work(o, 0, "x", v)
			s := r.describe()
			require.Equal(t, "Ongoing", s.State)
			require.EqualValues(t, 60_000, s.TimeoutMillis)
			require.Len(t, s.Topics, 1)
			require.Equal(t, o, ownerOf(s))
			r.endTxnUntilDone(o, true, v)
			r.endTxnUntilDone(o, true, v)
			s = r.describe()
			require.Equal(t, "CompleteCommit", s.State)
			require.Empty(t, s.Topics)
			require.Equal(t, o.plus(1), ownerOf(s))
			r.timeout = 30 * time.Second
			r.init()
			s = r.describe()
			require.Equal(t, "Empty", s.State)
			require.EqualValues(t, 30_000, s.TimeoutMillis)
			other := *r
			other.id += "-other"
			require.Equal(t, kerr.TransactionalIDNotFound.Code, other.describe().ErrorCode)
		}},
		{"a rejected Produce has registered its partition", tv2, func(t *testing.T, r *raw, o owner, v int16) {
			r.work(o, 0, "x", v)
			r.endTxnUntilDone(o, true, v)
			r.endTxnUntilDone(o, true, v)
			require.Equal(t, kerr.OutOfOrderSequenceNumber.Code, r.produce(o.plus(1), 5, "y", 12))
			s := r.describe()
			require.Equal(t, "Ongoing", s.State)
			require.Len(t, s.Topics, 1)
			code, next := r.endTxnUntilDone(o.plus(1), false, v)
			require.Zero(t, code)
			require.Equal(t, o.plus(2), next)
		}},
		{"a Produce that is too large has registered its partition", tv2, func(t *testing.T, r *raw, o owner, v int16) {
			require.Equal(t, kerr.MessageTooLarge.Code, r.produce(o, 0, strings.Repeat("x", 2<<20), 12))
			require.Equal(t, "Ongoing", r.describe().State)
			code, _ := r.endTxnUntilDone(o, true, v)
			require.Zero(t, code)
		}},
		{"a Produce that is corrupt has registered its partition", tv2, func(t *testing.T, r *raw, o owner, v int16) {
			batch := encode(o, 0, "x")
			batch[len(batch)-2]++
			require.Equal(t, kerr.CorruptMessage.Code, r.produceBatch(batch, 12))
			require.Equal(t, "Ongoing", r.describe().State)
		}},
		{"a Produce to no partition has registered nothing", tv2, func(t *testing.T, r *raw, o owner, v int16) {
			other := *r
			other.topic += "-other"
			require.Equal(t, kerr.UnknownTopicOrPartition.Code, other.produce(o, 0, "x", 12))
			require.Equal(t, "Empty", r.describe().State)
		}},
		{"rejected offsets have registered their group", tv2, func(t *testing.T, r *raw, o owner, v int16) {
			require.Eventually(t, func() bool { return commitOffsetAs(r, o, 5, 1, "nobody") == kerr.IllegalGeneration.Code },
				20*time.Second, 20*time.Millisecond, "the group's coordinator rejects them")
			require.Equal(t, "Ongoing", r.describe().State)
			code, _ := r.endTxnUntilDone(o, true, v)
			require.Zero(t, code)
		}},
		{"unregistered Produce", preTV2, func(t *testing.T, r *raw, o owner, _ int16) {
			requireNotAdded(t, kerr.TransactionAbortable, func() int16 { return r.produce(o, 0, "x", 11) })
		}},
		{"timeout out of range", anyTV, func(t *testing.T, r *raw, _ owner, _ int16) {
			r.timeout = 16 * time.Minute
			require.Equal(t, kerr.InvalidTransactionTimeout.Code, r.tryInit().ErrorCode)
			r.timeout = 0
			require.Equal(t, kerr.InvalidTransactionTimeout.Code, r.tryInit().ErrorCode)
		}},
	} {
		for _, be := range backends {
			if c.version != anyTV && c.version != be.version {
				continue
			}
			t.Run(c.name+"/"+be.name, func(t *testing.T) {
				r := be.raw(t)
				c.run(t, r, r.init(), be.version)
			})
		}
	}
}
