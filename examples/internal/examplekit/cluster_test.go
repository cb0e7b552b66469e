package examplekit_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
)

func open(t *testing.T) *examplekit.Cluster {
	t.Helper()
	c, err := examplekit.Open(t.Context(), "")
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

func TestOpenReachesBrokersThatExist(t *testing.T) {
	embedded := open(t)
	c, err := examplekit.Open(t.Context(), embedded.Brokers())
	require.NoError(t, err)
	defer c.Close()
	require.NoError(t, c.CreateTopics(t.Context(), 2, nil, "a", "b"))
	require.ErrorContains(t, c.CreateTopics(t.Context(), 2, nil, "a"), "creating a")
	require.NoError(t, c.DeleteTopics(t.Context(), "a"))
	_, err = embedded.ReadUncommitted(t.Context(), "a")
	require.ErrorIs(t, err, kerr.UnknownTopicOrPartition)
	_, err = embedded.ReadUncommitted(t.Context(), "b")
	require.NoError(t, err)
}

func TestOpenOfNoBroker(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	_, err := examplekit.Open(ctx, "127.0.0.1:1")
	require.ErrorContains(t, err, "127.0.0.1:1")
}

func TestPulledPlugSendsNothing(t *testing.T) {
	c := open(t)
	var plug examplekit.Plug
	cl, err := kgo.NewClient(append(c.Opts(), plug.Dialer())...)
	require.NoError(t, err)
	defer cl.Close()
	require.NoError(t, cl.Ping(t.Context()))
	plug.Pull()
	require.Error(t, cl.Ping(t.Context()), "on the open connection")
	require.ErrorContains(t, cl.Ping(t.Context()), "the plug is pulled", "on a new connection")
}

func TestAwaitFailsOnlyWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		slow := func() (int64, error) { return 5 - int64(time.Since(began)/time.Minute), nil }
		require.NoError(t, examplekit.Await(t.Context(), "are left", slow))
		stuck := func() (int64, error) { return 3, nil }
		require.ErrorContains(t, examplekit.Await(t.Context(), "are left", stuck), "3 are left, and nothing has changed")
	})
}
