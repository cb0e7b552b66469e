package writer_test

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

// With TV2, Produce is v13 with topic IDs, and v12 if a topic has none. Before
// TV2, it is v11 at most, down to v3, the first with record batches.
func TestProduceVersions(t *testing.T) {
	type versions struct{ rules, broker, sent int16 }
	cases := map[string]versions{
		"topic IDs":                {2, 13, 13},
		"a broker without v13":     {2, 12, 12},
		"a broker without v12":     {2, 11, 0},
		"a broker newer than this": {2, 14, 13},
		"TV0":                      {0, 13, 11},
	}
	for _, v := range []int16{3, 5, 8, 9} {
		cases[fmt.Sprintf("TV0, v%d", v)] = versions{0, v, v}
	}
	cases["no topic IDs"] = versions{2, 13, 12}
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t)
				r.session.version, r.brokers.version = tc.rules, tc.broker
				if name == "no topic IDs" {
					r.cluster.set("t", 0, 1, 2, 1)
				}
				r.begin()
				p := r.produce(0, "a", "b").produce(2, "c")
				if tc.sent == 0 {
					require.ErrorIs(t, r.session.commit(bg), kerr.UnsupportedVersion)
					require.Empty(t, r.brokers.sent())
					return
				}
				r.commit()
				p.require(3, nil)
				require.Equal(t, tc.sent, r.brokers.sent()[0].version)
			})
		})
	}
}

// To kgo a request is a Produce with a time limit of its own, which is only written.
func TestRequestIsAKmsgRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.begin()
		r.produce(0, "a")
		r.commit()
		req := r.brokers.last
		require.Equal(t, kmsg.Produce.Int16(), req.Key())
		require.EqualValues(t, 10_000, req.(kmsg.TimeoutRequest).Timeout())
		require.IsType(t, &kmsg.ProduceResponse{}, req.ResponseKind())
		require.EqualValues(t, 13, req.ResponseKind().GetVersion())
		require.Error(t, req.ReadFrom(nil))
	})
}

// However many topics there are, no request is larger than BrokerMaxWriteBytes, and all
// partitions get their turn.
func TestRequestsFitTheConnection(t *testing.T) {
	for _, version := range []int16{0, 2} {
		for _, topics := range []int{1, 600} {
			t.Run(fmt.Sprintf("transaction.version %d, %d topics", version, topics), func(t *testing.T) {
				const limit = 20_000
				r := newRig(t, func(r *rig, _ *writer.Options) { r.cluster.maxWrite = limit })
				r.session.version = version
				leaders := make([]int32, 600/topics)
				for i := range leaders {
					leaders[i] = 1
				}
				for i := range topics {
					name, id := fmt.Sprint(i), [16]byte{byte(i), byte(i >> 8), 1}
					r.cluster.set(name, 0, leaders...)
					r.cluster.topics[name].ID = id
					r.brokers.names[id] = name
				}
				r.begin()
				p := &promised{r: r}
				for range 2 {
					for i := range 600 {
						r.src.Produce(bg, &kgo.Record{Topic: fmt.Sprint(i % topics), Partition: int32(i / topics)}, p.promise, true)
					}
					require.NoError(t, r.src.Flush(bg))
				}
				r.commit()
				p.require(1200, nil)
				most := 0
				for _, s := range r.brokers.sent() {
					require.LessOrEqual(t, s.size, limit)
					most = max(most, len(s.batches))
				}
				require.Greater(t, most, 10, "a request has many of them")
			})
		}
	}
}

// A request that has not been encoded when its transaction is aborted has no batches
// when it is encoded at last.
func TestRequestOfAnAbortedTransactionIsEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.brokers.connected = make(chan struct{})
		tx := r.begin()
		p := r.produce(0, "a")
		synctest.Wait()
		r.abort() // does not wait for the connection
		p.require(1, kgo.ErrAborting)
		close(r.brokers.connected)
		synctest.Wait()
		require.Len(t, r.brokers.sent(), 1)
		require.Empty(t, r.brokers.sent()[0].batches)
		require.Empty(t, tx.failures(), "nothing can arrive")
	})
}

// The same if the session is fenced meanwhile: it must write nothing more.
func TestRequestOfAFencedSessionIsEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.brokers.connected = make(chan struct{})
		r.begin()
		r.produce(0, "a")
		synctest.Wait()
		r.session.fence(kerr.ProducerFenced)
		close(r.brokers.connected)
		synctest.Wait()
		require.Len(t, r.brokers.sent(), 1)
		require.Empty(t, r.brokers.sent()[0].batches)
		r.session.end(txnsession.Aborted)
	})
}

// kgo encodes a request again for a new connection, if it could write nothing to the old
// one. If the transaction has ended meanwhile, the request is empty.
func TestRequestIsNotRepeatedAfterItsTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		hold := make(chan struct{})
		r.brokers.first(1, reply{wait: hold, again: true, err: errReset})
		r.begin()
		p := r.produce(0, "a")
		synctest.Wait()
		r.session.closeGate()
		r.session.end(txnsession.Aborted) // as a Close that cannot wait does
		close(hold)
		synctest.Wait()
		p.require(1, kgo.ErrAborting)
		require.Len(t, r.brokers.sent(), 2)
		require.Empty(t, r.brokers.sent()[1].batches)
	})
}
