package main

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txntest"
)

// commitSignal is a hook that reports the first EndTxn request.
type commitSignal chan struct{}

func (c commitSignal) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.EndTxn) {
		select {
		case c <- struct{}{}:
		default:
		}
	}
}

func TestShutdownFinishesARunningRequest(t *testing.T) {
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, shop.orders, shop.payments))
	committing := make(commitSignal, 1)
	s, err := start(t.Context(), config{kafka: append(cluster.Opts(), kgo.WithHooks(committing)), instance: "a", topics: shop})
	require.NoError(t, err)
	slow := cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Delay, Delay: 500 * time.Millisecond})
	stopped := make(chan error, 1)
	go func() {
		<-committing
		stopped <- s.stop()
	}()
	r, err := s.order(context.WithoutCancel(t.Context()), "1", "tea")
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, r.status, r.body)
	require.NoError(t, <-stopped)
	require.Equal(t, 1, slow.Hits())
}

// oneConnListener hands out the connections in its channel, so that a server can run in a bubble.
type oneConnListener chan net.Conn

func (l oneConnListener) Accept() (net.Conn, error) {
	if conn, ok := <-l; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l oneConnListener) Close() error { close(l); return nil }
func (oneConnListener) Addr() net.Addr { return new(net.TCPAddr) }

// stopFunc serves until ctx is done, and then stops the server and the publisher.
type stopFunc func(context.Context, *http.Server, net.Listener, *publisher.Publisher) error

// statusAtExit signals a stop while a request's body is on its way. It returns the status that the client has when
// the process would exit, or 0.
func statusAtExit(t *testing.T, isCommitSlow bool, run stopFunc) (status int) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, shop.orders, shop.payments))
		nc, err := cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		pub, err := startPublisher(t.Context(), nc, "a")
		require.NoError(t, err)
		if isCommitSlow {
			cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Delay, Delay: 9 * time.Second})
		}
		client, conn := net.Pipe()
		listener := make(oneConnListener, 1)
		listener <- conn
		ctx, sigterm := context.WithCancel(t.Context())
		defer sigterm()
		var request sync.WaitGroup
		request.Go(func() { // an error shows as the status 0
			_, _ = io.WriteString(client, "POST /orders HTTP/1.1\r\nHost: shop\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: 4\r\n\r\n")
			synctest.Wait()
			sigterm()
			time.Sleep(time.Second) // the bubble's clock
			_, _ = io.WriteString(client, "id=1")
			if response, err := http.ReadResponse(bufio.NewReader(client), nil); err == nil {
				status = response.StatusCode
				_ = response.Body.Close()
			}
		})
		_ = run(ctx, &http.Server{Handler: checkoutHandler(pub, shop), ReadHeaderTimeout: time.Minute}, listener, pub) // fails if it is cut short
		require.NoError(t, conn.Close())
		request.Wait()
		time.Sleep(time.Minute) // the bubble's clock
	})
	return status
}

// docs/operations.md advises shutting the server down first.
func TestRunningRequestFailsIfThePublisherIsClosedBeforeTheServer(t *testing.T) {
	require.Equal(t, http.StatusCreated, statusAtExit(t, false, serveUntilDone))
	require.Equal(t, http.StatusServiceUnavailable, statusAtExit(t, false,
		func(ctx context.Context, server *http.Server, listener net.Listener, pub *publisher.Publisher) error {
			go func() { _ = server.Serve(listener) }() // ends with ErrServerClosed
			<-ctx.Done()
			if err := pub.Close(context.WithoutCancel(ctx)); err != nil {
				return err
			}
			return server.Shutdown(context.WithoutCancel(ctx))
		}))
}

// docs/recipes/publisher-service.md says what shutdownTimeout must cover.
// The commit takes 9 s. After too short a shutdown, the exit races with the response that the outcome is unknown.
func TestSlowCommitIsConfirmedOnlyIfTheShutdownCoversTheWaitOfPublish(t *testing.T) {
	require.Equal(t, http.StatusCreated, statusAtExit(t, true, serveUntilDone))
	require.Contains(t, []int{0, http.StatusInternalServerError}, statusAtExit(t, true,
		func(ctx context.Context, server *http.Server, listener net.Listener, pub *publisher.Publisher) error {
			go func() { _ = server.Serve(listener) }() // ends with ErrServerClosed
			<-ctx.Done()
			stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), 6*time.Second) // covers only the request's deadline
			defer cancel()
			return errors.Join(server.Shutdown(stopping), pub.Close(stopping))
		}))
}
