package e2e_test

import (
	"fmt"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// oneOfEach returns a client with one connection of each kind to a node: requests that can
// wait for one another do.
func (k *kit) oneOfEach() *netclient.Client {
	k.Helper()
	return k.Client(netclient.CoordinatorLanes(1), netclient.ProduceLanes(1))
}

// pair returns a session in a transaction with a record, and another one of the
// same client, in a transaction without.
func (k *kit) pair(nc *netclient.Client, opts ...txnsession.Opt) (a, b *txnsession.Session) {
	k.Helper()
	id := kafkatest.UniqueID(k)
	a, b = k.Session(nc, id, opts...), k.Session(nc, k.onAnotherLane(nc, id))
	require.NoError(k, a.Initialize(k.Ctx()))
	require.NoError(k, b.Initialize(k.Ctx()))
	k.open(a, k.producer(a), "a")
	require.NoError(k, b.Begin(k.Ctx()))
	return a, b
}

// onAnotherLane returns an ID whose sessions have another lane than those of ID, if nc
// has several.
func (k *kit) onAnotherLane(nc *netclient.Client, id string) string {
	tc := door.Of(nc)
	other := id
	for i := 0; i < 50 && (other == id || tc.LaneOf(other) == tc.LaneOf(id)); i++ {
		other = fmt.Sprint(id, "-", i)
	}
	return other
}

// last returns the newest request of a key that is of a transactional ID, or of
// any if that is empty.
func (k *kit) last(key kmsg.Key, id string) faultnet.Request {
	k.Helper()
	var found faultnet.Request
	for _, r := range k.Net.Log() {
		if r.Key == int16(key) && (id == "" || idOf(r) == id) {
			found = r
		}
	}
	require.NotZero(k, found.Seq, "no %s of %q", key.Name(), id)
	return found
}

// waitDelivered waits until n requests of a key have been handed to brokers.
func (k *kit) waitDelivered(key kmsg.Key, n int) {
	k.Helper()
	require.NoError(k, k.Net.Wait(k.Ctx(), func(log []faultnet.Request) bool {
		delivered := 0
		for _, r := range log {
			if r.Key == int16(key) && r.Delivered {
				delivered++
			}
		}
		return delivered >= n
	}))
}

// waitWritten waits until n requests of a key and a transactional ID have been
// written. A request is counted before its body, which has the ID, is logged.
func (k *kit) waitWritten(key kmsg.Key, id string, n int) {
	k.Helper()
	require.NoError(k, k.Net.Wait(k.Ctx(), func(log []faultnet.Request) bool {
		written := 0
		for _, r := range log {
			if r.Key == int16(key) && idOf(r) == id {
				written++
			}
		}
		return written >= n
	}))
}

// idOf returns the transactional ID in a coordinator's request.
func idOf(r faultnet.Request) string {
	req, err := r.Decode()
	if err != nil {
		return ""
	}
	switch req := req.(type) {
	case *kmsg.EndTxnRequest:
		return req.TransactionalID
	case *wire.TxnHeartbeatRequest:
		return req.TransactionalID
	}
	return ""
}

// hold delays the next EndTxn of an ID, and all requests behind it on the connection, as a
// stalled socket would.
func (k *kit) hold(id string) *faultnet.Injection {
	return k.Net.Inject(faultnet.Fault{
		Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.DelayRequest,
		Match: func(r faultnet.Request) bool { return idOf(r) == id },
	})
}
