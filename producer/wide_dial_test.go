package producer_test

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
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

// limitWarnings counts the warnings that a broker may limit its connections.
type limitWarnings struct{ atomic.Int32 }

func (*limitWarnings) Level() kgo.LogLevel { return kgo.LogLevelWarn }

func (w *limitWarnings) Log(_ kgo.LogLevel, msg string, _ ...any) {
	if strings.Contains(msg, "if it limits connections") {
		w.Add(1)
	}
}

func TestProbeThatFailsLateDoesNotShrinkThePools(t *testing.T) {
	onBrokers(t, 3, func(t *testing.T, k *spread) {
		var isUnreachable atomic.Bool
		var failed atomic.Int32
		dial := kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if isUnreachable.Load() && wait.Sleep(ctx, time.Second) {
				failed.Add(1)
				return nil, syscall.EHOSTUNREACH
			}
			return k.Net.Dial(ctx, network, addr)
		})
		var warnings limitWarnings
		s := k.Session(k.client(dial, kgo.WithLogger(&warnings), netclient.RepairLostMarkers(false)), "probing")
		require.NoError(t, s.Initialize(k.Ctx()))
		p := k.producer(s)
		for _, r := range k.oneEach("narrow") { // opens the connections for Produce, but none for a probe
			k.write(p, r)
		}

		isUnreachable.Store(true)
		roundTrips(2*time.Second, func() { k.write(p, k.oneEach("wide")...) })
		time.Sleep(10 * time.Second) // the bubble's clock
		require.Positive(t, failed.Load())
		require.Zero(t, warnings.Load())
	})
}
