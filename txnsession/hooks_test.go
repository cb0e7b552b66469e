package txnsession_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// recorder collects hook calls and warnings.
type recorder struct {
	log testkit.Log

	mu      sync.Mutex
	changes []txnsession.StateChange
	ends    []txnsession.Verdict
	misses  []miss
}

// miss is a call of HookHeartbeatMiss.
type miss struct {
	id   string
	n    int
	left time.Duration
	err  error
}

// record attaches a recorder to the kit's client.
func (k *kit) record() *recorder {
	k.Helper()
	r := new(recorder)
	k.nc = k.client(netclient.WithHooks(r), kgo.WithLogger(&r.log))
	return r
}

func (r *recorder) OnStateChange(c txnsession.StateChange) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.changes = append(r.changes, c)
}

func (r *recorder) OnTxnEnd(id string, v txnsession.Verdict, age time.Duration, _ error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if id == "id" && age > 0 {
		r.ends = append(r.ends, v)
	}
}

func (r *recorder) OnHeartbeatMiss(id string, n int, left time.Duration, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.misses = append(r.misses, miss{id, n, left, err})
}

func TestHooksFollowTheStates(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		rec := k.record()
		s, w := k.open("id", "r")
		bubble.Pass(time.Second) // the recorder ignores a transaction without an age
		require.NoError(t, s.Commit(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, w.write(0, "x"))
		bubble.Pass(time.Second)
		w.txn.Fail(kerr.OutOfOrderSequenceNumber)
		require.NoError(t, s.Abort(k.Ctx()))
		require.NoError(t, s.Close(k.Ctx()))
		rec.mu.Lock()
		defer rec.mu.Unlock()
		var path []string
		for i, c := range rec.changes {
			require.Equal(t, "id", c.TransactionalID)
			if i > 0 {
				require.Equal(t, rec.changes[i-1].To, c.From, "in order, without a gap")
			}
			require.Equal(t, c.To == txnsession.StateAbortableError, c.Err != nil, "%+v", c)
			path = append(path, c.To.String())
		}
		require.Equal(t, []string{
			"initializing", "ready", "in_transaction", "committing", "ready",
			"in_transaction", "abortable_error", "aborting", "ready", "closed",
		}, path)
		require.Equal(t, []txnsession.Verdict{txnsession.Committed, txnsession.Aborted}, rec.ends)
	})
}
