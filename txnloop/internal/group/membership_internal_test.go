package group

import (
	"context"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
)

func TestMembershipIsActiveOnceItsCallbacksMayRun(t *testing.T) {
	offline := kgo.Dialer(func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed })
	nc, err := netclient.New(offline)
	require.NoError(t, err)
	defer nc.Close()
	s := New(Config{Client: nc, Values: t.Context(), Opts: []kgo.Opt{offline, kgo.ConsumerGroup("group")}})

	ms, err := s.newMembership(t.Context())
	require.NoError(t, err)
	defer ms.cl.Close()
	defer ms.closeClient()
	defer ms.abandon()

	<-ms.ready
	s.mu.Lock()
	defer s.mu.Unlock()
	require.Same(t, ms, s.active())
}
