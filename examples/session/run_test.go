package main

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

func requireProofs(t *testing.T, brokers string) (output string) {
	t.Helper()
	var out strings.Builder
	err := run(t.Context(), brokers, &out)
	require.NoError(t, err, out.String())
	require.Regexp(t, `consumers now see [1-3] shipments`, out.String())
	require.Contains(t, out.String(), "worker 2 skipped orders 1 to ")
	require.Contains(t, out.String(), "each of the 9 orders has exactly one shipment")
	return out.String()
}

func startCluster(t *testing.T, opts ...txntest.Opt) (brokers string) {
	t.Helper()
	return strings.Join(txntest.NewCluster(t, opts...).ListenAddrs(), ",")
}

func TestEmbedded(t *testing.T) {
	logged := examplekit.CaptureLog(t)
	output := requireProofs(t, "")
	require.NotRegexp(t, "WARN|ERROR", output+logged())
}

func TestRunsTwiceOnOneCluster(t *testing.T) {
	brokers := startCluster(t)
	requireProofs(t, brokers)
	requireProofs(t, brokers)
}

func TestRealKafka(t *testing.T) {
	kafkatest.Needs(t, kafkatest.ShareGroups)
	requireProofs(t, strings.Join(kafkatest.Shared(t, kafkatest.Latest()).Seeds(), ","))
}

func TestOldBrokerIsRejectedWithTheReleaseNeeded(t *testing.T) {
	for _, brokers := range []string{examplekit.Kafka28(t), startCluster(t, txntest.TransactionVersion(1))} {
		require.ErrorContains(t, run(t.Context(), brokers, io.Discard), "this example needs Kafka 4.2")
	}
}

func TestVerifyRejectsMissingAndDuplicateRecords(t *testing.T) {
	d, err := openDemo(t.Context(), startCluster(t, txntest.SeedTopics(1, "test-orders")), "test", t.TempDir(), io.Discard)
	require.NoError(t, err)
	defer d.close()
	for copies := range 3 {
		err := d.verify(t.Context(), "test-orders", strings.Fields("1 2 3 4 5 6 7 8 9")...)
		if copies == 1 {
			require.NoError(t, err)
		} else {
			require.ErrorContains(t, err, "has the committed records")
		}
		_, err = d.placeOrders(t.Context())
		require.NoError(t, err)
	}
}
