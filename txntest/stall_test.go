package txntest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/txntest"
)

// The transaction is in PrepareCommit or PrepareAbort meanwhile.
func TestStallMarkers(t *testing.T) {
	t.Parallel()
	for _, v := range []int16{4, 5} {
		for _, commit := range []bool{true, false} {
			c := oneNode(t)
			r := newRaw(t, c, "id")
			o := r.init()
			r.work(o, 0, "x", v)
			resume := c.StallMarkers()
			code, next := r.endTxn(o, commit, v)
			require.Zero(t, code)
			if v < 5 {
				next = o
			} else {
				require.Equal(t, o.plus(1), next)
			}
			state := map[bool]string{true: "PrepareCommit", false: "PrepareAbort"}[commit]
			s := r.describe()
			require.Equal(t, state, s.State)
			require.Equal(t, next, ownerOf(s))
			require.Len(t, s.Topics, 1)
			require.Empty(t, committed(t, c))

			code, _ = r.endTxn(o, commit, v)
			require.Equal(t, kerr.ConcurrentTransactions.Code, code)
			code, _ = r.endTxn(o, !commit, v)
			require.Equal(t, kerr.InvalidTxnState.Code, code)
			require.Equal(t, kerr.ConcurrentTransactions.Code, r.tryInit().ErrorCode)
			require.Equal(t, kerr.ConcurrentTransactions.Code, r.tryInit(next).ErrorCode)
			require.Equal(t, kerr.ConcurrentTransactions.Code, r.add(next))
			require.Equal(t, kerr.ConcurrentTransactions.Code, r.produce(next, 0, "y", 12))
			c.Advance(time.Hour) // no timeout ends what has ended
			require.Equal(t, state, r.describe().State)

			resume()
			resume()
			require.Equal(t, map[bool]string{true: "CompleteCommit", false: "CompleteAbort"}[commit], r.describe().State)
			code, again := r.endTxn(o, commit, v)
			require.Zero(t, code)
			if v >= 5 {
				require.Equal(t, next, again)
			}
			require.Len(t, committed(t, c), map[bool]int{true: 1, false: 0}[commit])
			r.work(next, map[int16]int32{4: 1, 5: 0}[v], "y", v)
			code, _ = r.endTxn(next, true, v)
			require.Zero(t, code)
		}
	}
}

// Only the last resume writes the markers.
func TestStallsOverlap(t *testing.T) {
	t.Parallel()
	c := oneNode(t, txntest.KIP939())
	r := newRaw(t, c, "id")
	r.timeout = 100 * time.Second
	o := r.init()
	first, second := c.StallMarkers(), c.StallMarkers()
	r.work(o, 0, "x", 5)
	c.Advance(100 * time.Second) // the coordinator's own abort waits too
	require.Equal(t, "PrepareAbort", r.describe().State)
	first()
	require.Equal(t, "PrepareAbort", r.describe().State)
	second()
	require.Equal(t, "CompleteAbort", r.describe().State)
	code, next := r.endTxn(o, false, 5)
	require.Zero(t, code)

	// A recovered transaction's markers are stalled too.
	r.timeout = time.Minute
	r.work(next, 0, "y", 5)
	r.edit = keep
	recovered := identityOf(r.tryInit())
	resume := c.StallMarkers()
	code, after := r.endTxn(recovered, true, 5)
	require.Zero(t, code)
	require.Equal(t, recovered.plus(1), after)
	require.Equal(t, kerr.ConcurrentTransactions.Code, r.tryInit().ErrorCode)
	resume()
	require.Equal(t, []string{"y"}, committed(t, c))
	r.work(after, 0, "z", 5)
	code, _ = r.endTxn(after, true, 5)
	require.Zero(t, code)
}
