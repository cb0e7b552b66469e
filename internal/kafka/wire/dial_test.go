package wire_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

type guardFunc func(addr string, written bool) error

func (g guardFunc) CheckDial(addr string, written bool) error { return g(addr, written) }

// guardedBroker returns a stub that responds to Produce and EndTxn, and its handle in a client with a
// guarded dialer.
func guardedBroker(t *testing.T) (*stubBroker, *kgo.Broker) {
	t.Helper()
	s := &stubBroker{keys: map[int16]int16{int16(kmsg.Metadata): 9, int16(kmsg.EndTxn): 3}, respond: func(f frame) kmsg.Response {
		resp := kmsg.ResponseForKey(f.key)
		resp.SetVersion(f.version)
		return resp
	}}
	dial := s.client(t).OptValue(kgo.Dialer).(wire.Dialer)
	return s, s.client(t, kgo.Dialer(wire.GuardedDialer(dial))).SeedBrokers()[0]
}

func TestADialGuardDecidesOnEachDial(t *testing.T) {
	s, to := guardedBroker(t)
	errNoDial := errors.New("no dial")
	send := func(verdict error) (wire.Tracked, error) {
		req := wire.Track(kmsg.NewPtrEndTxnRequest()).GuardDial(guardFunc(func(addr string, written bool) error {
			if addr != "stub:9092" || written {
				t.Errorf("CheckDial(%q, %t)", addr, written)
			}
			return verdict
		}))
		_, err := wire.Send(t.Context(), to, req)
		return req, err
	}

	req, err := send(errNoDial)
	require.ErrorIs(t, err, errNoDial)
	require.False(t, req.Written())
	require.Zero(t, s.dialed())

	_, err = send(nil)
	require.NoError(t, err)
	_, err = send(errNoDial)
	require.NoError(t, err, "the connection is open")
	require.Equal(t, 1, s.dialed())
}

func TestConnectSendsOnlyTheHandshake(t *testing.T) {
	s, to := guardedBroker(t)
	for i, keys := range [][2]kmsg.Key{{kmsg.Metadata, kmsg.EndTxn}, {kmsg.Produce, kmsg.Produce}} {
		for range 2 {
			require.NoError(t, wire.Connect(t.Context(), to, wire.Track(keys[0].Request())))
		}
		require.Equal(t, i+1, s.dialed())
		_, err := wire.Send(t.Context(), to, wire.Track(keys[1].Request()))
		require.NoError(t, err)
		require.Equal(t, i+1, s.dialed(), "%s takes that connection", keys[1].Name())
		require.Len(t, s.seen(), i+1)
	}
}
