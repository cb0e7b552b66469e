package transport_test

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// A host that has vanished fails a dial only after seconds, while its old connections still seem to work.
func TestAbandonedProbeDoesNotLimitTheLanes(t *testing.T) {
	const brokers = 6 // more than the lookup lane has connected to
	for _, isAbandoned := range []bool{false, true} {
		var isUnreachable atomic.Bool
		dial := kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if isUnreachable.Load() {
				return nil, syscall.EHOSTUNREACH
			}
			return new(net.Dialer).DialContext(ctx, network, addr)
		})
		e := start(t, kfake.NumBrokers(brokers), dial, func(o *transport.Options) { o.CoordinatorLanes = 0 })
		for node := range int32(brokers) {
			call := transport.Call{Target: transport.Node(node), New: func() kmsg.Request { return request.Metadata() }}
			require.NoError(t, e.c.Lane().Do(within(t), call).Err)
		}

		isUnreachable.Store(true)
		for node := range int32(brokers) {
			transport.ProbeLeader(e.c, within(t), node, map[string][]int32{"t": {0}}, func() bool { return isAbandoned })
		}
		require.Equal(t, !isAbandoned, e.c.HasLimitedLanes())
	}
}
