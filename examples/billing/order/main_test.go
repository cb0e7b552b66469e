package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestBothOrdersAreCommitted(t *testing.T) {
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "orders"))
	defer func(args []string) { os.Args = args }(os.Args)
	os.Args = append([]string{"order"}, cluster.ListenAddrs()...)
	main() // an error exits the test binary with status 1
	orders, err := cluster.ReadCommitted(t.Context(), "orders")
	require.NoError(t, err)
	require.Len(t, orders, 2)
}
