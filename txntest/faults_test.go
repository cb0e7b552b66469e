package txntest_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/txntest"
)

const endTxnKey = int16(kmsg.EndTxn)

// For each action: what the client sees, and whether the EndTxn was applied.
func TestInject(t *testing.T) {
	t.Parallel()
	for _, a := range []struct {
		name     string
		fault    txntest.Fault
		responds bool
		code     int16
		applied  bool
	}{
		{"Refuse", txntest.Fault{Action: txntest.Refuse}, false, 0, false},
		{"cut before", txntest.Fault{Action: txntest.CutBefore}, false, 0, false},
		{"cut after", txntest.Fault{Action: txntest.CutAfter}, false, 0, true},
		{"delay", txntest.Fault{Action: txntest.Delay, Delay: 20 * time.Millisecond}, true, 0, true},
		{"duplicate", txntest.Fault{Action: txntest.Duplicate}, true, 0, true},
		{"Answer", txntest.Fault{Action: txntest.Answer, Code: kerr.ConcurrentTransactions.Code}, true, kerr.ConcurrentTransactions.Code, false},
	} {
		t.Run(a.name, func(t *testing.T) {
			c := oneNode(t)
			r := newRaw(t, c, "id")
			o := r.init()
			r.work(o, 0, "x", 5)
			a.fault.Key, a.fault.Node = endTxnKey, 0
			inj := c.Inject(a.fault)
			req := kmsg.NewPtrEndTxnRequest()
			req.TransactionalID, req.ProducerID, req.ProducerEpoch, req.Commit = r.id, o.id, o.epoch, true
			begin := time.Now()
			resp, err := r.try(req)
			require.Equal(t, a.responds, err == nil, err)
			require.Equal(t, 1, inj.Hits())
			require.NoError(t, inj.Err())
			require.Equal(t, 1, c.Requests(endTxnKey))
			if a.responds {
				require.Equal(t, a.code, resp.(*kmsg.EndTxnResponse).ErrorCode)
			}
			if a.fault.Delay > 0 {
				require.GreaterOrEqual(t, time.Since(begin), a.fault.Delay)
			}
			applied := func() bool { return len(committed(t, c)) == 1 }
			if a.applied {
				require.Eventually(t, applied, 10*time.Second, time.Millisecond, "what is cut after it arrived is applied")
			} else {
				require.False(t, applied())
			}
			if a.fault.Action == txntest.Refuse {
				require.Eventually(t, func() bool {
					_, err := r.try(kmsg.NewPtrMetadataRequest())
					return err == nil
				}, 10*time.Second, time.Millisecond, "the client reconnects")
			}
			code, _ := r.endTxn(o, true, 5)
			require.Zero(t, code)
			require.Equal(t, 1, inj.Hits())
			require.Equal(t, 2, c.Requests(endTxnKey))
		})
	}
}

// This uses no kgo client, whose background requests could open the next connection first.
func TestRefuseClosesTheNextConnectionToo(t *testing.T) {
	t.Parallel()
	c := oneNode(t)
	inj := c.Inject(txntest.Fault{Key: endTxnKey, Action: txntest.Refuse})
	first := dialNode(t, c, 0)
	first.send(1, kmsg.NewPtrEndTxnRequest())
	first.closed("the request's connection")
	dialNode(t, c, 0).closed("the next connection")
	third := dialNode(t, c, 0)
	third.send(2, kmsg.NewPtrEndTxnRequest())
	require.EqualValues(t, 2, third.readResponse())
	require.Equal(t, 1, inj.Hits())
}

func TestInjectSkipsTimesAndRemoves(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.KIP1309())
	r := newRaw(t, c, "id")
	other := c.Inject(txntest.Fault{Key: wire.TxnHeartbeatKey, Node: 1, Times: -1, Action: txntest.Answer, Code: kerr.OffsetOutOfRange.Code})
	inj := c.Inject(txntest.Fault{Key: wire.TxnHeartbeatKey, Node: 0, Skip: 1, Times: 2, Action: txntest.Answer, Code: kerr.RequestTimedOut.Code})
	codes := func(node int) []int16 {
		r.node = node
		var codes []int16
		for range 4 {
			codes = append(codes, r.heartbeat(owner{1, 0}))
		}
		return codes
	}
	here := codes(0)
	require.Equal(t, []int16{here[0], kerr.RequestTimedOut.Code, kerr.RequestTimedOut.Code, here[0]}, here)
	require.Equal(t, slices.Repeat([]int16{kerr.OffsetOutOfRange.Code}, 4), codes(1))
	require.Equal(t, 2, inj.Hits())
	other.Remove()
	require.NotContains(t, codes(1), kerr.OffsetOutOfRange.Code)
	require.Equal(t, 4, other.Hits())

	bad := c.Inject(txntest.Fault{Key: -1, Node: -1})
	require.Error(t, bad.Err())
	require.Zero(t, bad.Hits())
	require.Equal(t, 12, c.Requests(wire.TxnHeartbeatKey))
	require.Greater(t, c.Requests(-1), 12)
}

// awaitDisconnects waits until no client is connected, and all requests have passed the
// faults.
func awaitDisconnects(t *testing.T, c *txntest.Cluster) {
	t.Helper()
	for node := range c.ListenAddrs() {
		conn := dialNode(t, c, node) // the last one that the node accepts
		conn.send(1, kmsg.NewPtrApiVersionsRequest())
		conn.readResponse()
		require.NoError(t, conn.Close())
	}
	require.Eventually(t, func() bool { return c.Clients() == 0 }, 20*time.Second, time.Millisecond, "connections stay open")
}

func TestFaultsIgnoreInternalRequests(t *testing.T) {
	t.Parallel()
	c := oneNode(t)
	r := newRaw(t, c, "id")
	r.timeout = 100 * time.Second
	o := r.init()
	r.work(o, 0, "x", 5)
	cl := kgoClient(t, c, kgo.DefaultProduceTopic("t"))
	require.NoError(t, cl.ProduceSync(ctxOf(t), kgo.StringRecord("y")).FirstErr())
	cl.Close()
	r.cl.Close()
	awaitDisconnects(t, c)
	count := c.Requests(-1)
	inj := c.Inject(txntest.Fault{Key: -1, Node: -1, Times: -1, Action: txntest.CutBefore})
	c.Advance(100 * time.Second) // aborts
	require.Equal(t, []string{"y"}, committed(t, c))
	require.NoError(t, c.MoveLeader("t", 0, 0))
	require.Zero(t, inj.Hits())
	require.Equal(t, count, c.Requests(-1))
	inj.Remove()
}
