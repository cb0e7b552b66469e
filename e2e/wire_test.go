package e2e_test

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// keysOf returns the keys that were sent on each connection.
func keysOf(log []faultnet.Request) map[uint64]map[kmsg.Key]bool {
	conns := make(map[uint64]map[kmsg.Key]bool)
	for _, r := range log {
		if conns[r.Conn] == nil {
			conns[r.Conn] = make(map[kmsg.Key]bool)
		}
		conns[r.Conn][kmsg.Key(r.Key)] = true
	}
	return conns
}

// carrying returns the connections that carried one of the keys.
func carrying(log []faultnet.Request, keys ...kmsg.Key) map[uint64]map[kmsg.Key]bool {
	conns := keysOf(log)
	maps.DeleteFunc(conns, func(_ uint64, has map[kmsg.Key]bool) bool {
		return !slices.ContainsFunc(keys, func(key kmsg.Key) bool { return has[key] })
	})
	return conns
}

// coordinatorKeys are those of the requests that sessions send to coordinators.
var coordinatorKeys = []kmsg.Key{
	kmsg.InitProducerID, kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn, kmsg.EndTxn, kmsg.TxnOffsetCommit, kmsg.DescribeTransactions,
}

// requireApart asserts that the connections for Produce have no other requests, except for
// metadata and those that begin a connection.
func requireApart(t *testing.T, log []faultnet.Request) {
	t.Helper()
	produce := carrying(log, kmsg.Produce)
	require.NotEmpty(t, produce)
	allowed := []kmsg.Key{kmsg.Produce, kmsg.Metadata, kmsg.ApiVersions, kmsg.SASLHandshake, kmsg.SASLAuthenticate}
	for conn, keys := range produce {
		for key := range keys {
			require.Contains(t, allowed, key, "connection %d carries %s", conn, key.Name())
		}
	}
}

// transactions commits and aborts transactions with records and offsets, in two sessions.
func transactions(k *kit, nc *netclient.Client) {
	t := k.T
	for range 2 {
		s := k.ready(nc)
		p := k.producer(s)
		for i := range 4 {
			require.NoError(t, s.Begin(k.Ctx()))
			for n := range 10 {
				p.Produce(k.Ctx(), record(int32(n%2), "v"), nil)
			}
			require.NoError(t, s.SendOffsets(k.Ctx(), map[string]map[int32]kgo.EpochOffset{
				k.Topic: {0: {Epoch: -1, Offset: int64(i)}},
			}, txnsession.Unfenced(s.TransactionalID())))
			if i%2 == 0 {
				require.NoError(t, s.Commit(k.Ctx()))
			} else {
				require.NoError(t, s.Abort(k.Ctx()))
			}
		}
		require.NoError(t, p.Close(k.Ctx()))
	}
}

func TestConnectionsForProduceHaveNoOtherRequests(t *testing.T) {
	t.Parallel()
	both(t, 2, func(k *kit) {
		transactions(k, k.Client())
		requireApart(k.T, k.Net.Log())
	})
	// These connections begin with SASL too.
	t.Run("secured", func(t *testing.T) {
		k := onKafka(t, kafkatest.Secured(), 2)
		nc := k.securedClient(kafkatest.SuperUser)
		transactions(k, nc)
		requireApart(t, k.Net.Log())
		for conn, keys := range carrying(k.Net.Log(), kmsg.Produce) {
			require.True(t, keys[kmsg.SASLAuthenticate], "connection %d", conn)
		}
	})
}

// A committer that commits what others have prepared sends no Produce, Fetch or
// InitProducerId.
func TestACommitterSendsNoData(t *testing.T) {
	t.Parallel()
	both(t, 1, func(k *kit) {
		k.Needs(kafkatest.DescribeTransactions)
		t := k.T
		writers := k.Client()
		var txns []txnsession.PreparedTxn
		for range 20 {
			s := k.ready(writers)
			k.open(s, k.producer(s), "v")
			txn, err := s.Prepare(k.Ctx())
			require.NoError(t, err)
			txns = append(txns, txn)
		}
		k.NewNet()
		c, err := txnsession.NewCommitter(k.Client())
		require.NoError(t, err)
		require.NoError(t, c.Commit(k.Ctx(), txns).FirstErr())
		require.Len(t, k.Committed(), len(txns))

		sent := make(map[kmsg.Key]int)
		for _, r := range k.Net.Log() {
			sent[kmsg.Key(r.Key)]++
		}
		require.Equal(t, len(txns), sent[kmsg.EndTxn])
		allowed := []kmsg.Key{kmsg.ApiVersions, kmsg.Metadata, kmsg.FindCoordinator, kmsg.EndTxn}
		if k.Kafka != nil && !kafkatest.Latest().Has(kafkatest.TV2) { // the epoch alone does not identify the transaction
			allowed = append(allowed, kmsg.DescribeTransactions, kmsg.DescribeProducers)
		}
		for key := range sent {
			require.Contains(t, allowed, key)
		}
	})
}
