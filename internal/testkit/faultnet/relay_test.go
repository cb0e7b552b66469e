package faultnet_test

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// relayed returns both ends of a connection that goes through Relay. The test acts as the
// broker.
func relayed(t *testing.T, nw *faultnet.Net, addr string) (client, broker net.Conn, wait func() error) {
	t.Helper()
	client, accepted := net.Pipe()
	broker, theirs := net.Pipe()
	ended := make(chan error, 1)
	go func() {
		ended <- nw.Relay(t.Context(), accepted, addr, func(context.Context, string, string) (net.Conn, error) { return theirs, nil })
	}()
	wait = sync.OnceValue(func() error { return <-ended })
	t.Cleanup(func() {
		_ = client.Close()
		_ = broker.Close()
		_ = wait()
	})
	return client, broker, wait
}

func TestRelay(t *testing.T) {
	nw := faultnet.New(faultnet.WithoutLog())
	defer nw.Close()
	nw.Name("broker:9092", 7)
	other := nw.Inject(faultnet.Fault{Key: faultnet.Any, Node: 8, Times: faultnet.Forever, Action: faultnet.CutBefore})
	inj := nw.Inject(faultnet.Fault{Key: heartbeatKey, Node: 7, Skip: 1, Action: faultnet.CutAfter})

	client, broker, wait := relayed(t, nw, "broker:9092")
	for corr := range int32(2) {
		frame := frameOf(corr, heartbeat("g"))
		require.NoError(t, <-sendAll(client, frame))
		_, err := io.ReadFull(broker, make([]byte, len(frame)))
		require.NoError(t, err)
		sent := sendAll(broker, rawResponse(corr, "response"))
		if corr == 1 {
			break
		}
		got, body := readFrame(t, client)
		require.Equal(t, corr, got)
		require.Equal(t, "response", string(body))
		require.NoError(t, <-sent)
	}
	_, err := client.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF, "the response was dropped and the connection cut")
	_ = wait()
	require.Equal(t, 1, inj.Hits())
	require.Zero(t, other.Hits())

	require.Equal(t, 2, nw.Requests(heartbeatKey))
	require.Equal(t, 2, nw.Requests(faultnet.Any))
	require.Empty(t, nw.Log())
	require.NoError(t, nw.WaitRequests(t.Context(), faultnet.Any, 2))
	nw.Reset()
	require.Zero(t, nw.Requests(faultnet.Any))
	require.Zero(t, nw.Conns())
}

const heartbeatKey = int16(kmsg.Heartbeat)

// Closing either side closes the other.
func TestRelayEnds(t *testing.T) {
	nw := faultnet.New()
	defer nw.Close()
	client, broker, wait := relayed(t, nw, "broker:9092")
	require.NoError(t, client.Close())
	_, err := broker.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
	_ = wait()
	client, broker, wait = relayed(t, nw, "broker:9092")
	require.NoError(t, broker.Close())
	_, err = client.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
	_ = wait()
}

// A refused dial closes the client's connection, which was accepted before.
func TestRelayRefused(t *testing.T) {
	nw := faultnet.New()
	defer nw.Close()
	nw.Down("broker:9092")
	client, _, wait := relayed(t, nw, "broker:9092")
	_, err := client.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
	err = wait()
	require.Error(t, err)
	require.NotErrorIs(t, err, io.EOF)
}

// An oversized request is forwarded for the broker to reject.
func TestMaxRequest(t *testing.T) {
	nw := faultnet.New(faultnet.WithMaxRequest(100))
	defer nw.Close()
	client, broker, _ := relayed(t, nw, "broker:9092")
	size := []byte{0, 0, 0, 101}
	sendAll(client, size)
	got := make([]byte, 4)
	_, err := io.ReadFull(broker, got)
	require.NoError(t, err)
	require.Equal(t, size, got)
	require.Zero(t, nw.Requests(faultnet.Any))
}
