package producer_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
)

// A wide transaction waits 500 ms for a leader that it has not heard from, which is less than this dial takes.
func TestSlowDialDelaysOnlyTheFirstWideTransactions(t *testing.T) {
	const handshake = 700 * time.Millisecond
	onBrokers(t, 3, func(t *testing.T, k *spread) {
		var abandoned atomic.Int32
		slowDial := kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if !wait.Sleep(ctx, handshake) {
				abandoned.Add(1)
				return nil, ctx.Err()
			}
			return k.Net.Dial(ctx, network, addr)
		})
		s := k.Session(k.client(slowDial, netclient.RepairLostMarkers(false)), "slow")
		require.NoError(t, s.Initialize(k.Ctx()))
		p := k.producer(s)
		write := func() { k.write(p, k.oneEach("v")...) }
		for range 2 { // the second Begin queries the transaction version
			roundTrips(2*time.Second, write)
		}
		for range 3 {
			require.Less(t, roundTrips(2*time.Second, write), 10.0)
		}
		require.Zero(t, abandoned.Load())
	})
}
