package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

func requireAll(t *testing.T, brokers string) {
	t.Helper()
	var out strings.Builder
	r, err := run(t.Context(), config{brokers: brokers, txns: 50}, &out)
	require.NoError(t, err, out.String())
	require.Equal(t, result{before: 0, after: 50 * perTxn, written: 51 * perTxn}, r)
	require.Contains(t, out.String(), "committed 50 of the 50 stored transactions")
}

func TestEmbedded(t *testing.T) { requireAll(t, "") }

func TestStoredTransactionsOutliveTheirTimeout(t *testing.T) {
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "out"))
	nc, err := cluster.NewClient()
	require.NoError(t, err)
	defer nc.Close()
	file := filepath.Join(t.TempDir(), "prepared")
	require.NoError(t, write(t.Context(), nc, "out", "sink", file, 2))
	cluster.Advance(11 * time.Minute)

	for _, committed := range []string{"committed 0 of the 2", "committed 2 of the 2"} {
		var out strings.Builder
		require.NoError(t, commit(t.Context(), cluster.ListenAddrs(), "sink", file, &out))
		require.Contains(t, out.String(), committed)
		records, err := cluster.ReadCommitted(t.Context(), "out")
		require.NoError(t, err)
		var values []string
		for _, r := range records {
			values = append(values, string(r.Value))
		}
		require.Equal(t, []string{"0/0", "0/1", "0/2", "1/0", "1/1", "1/2"}, values)
	}
}

func TestRealKafka(t *testing.T) {
	kafkatest.Needs(t, kafkatest.DescribeTransactions)
	for name, spec := range map[string]kafkatest.Spec{
		"latest": kafkatest.Latest(), "TV0": kafkatest.TV0(), "3.9": kafkatest.Kafka39(),
	} {
		t.Run(name, func(t *testing.T) {
			requireAll(t, strings.Join(kafkatest.Shared(t, spec).Seeds(), ","))
		})
	}
}

func TestUnknownCommand(t *testing.T) {
	require.ErrorContains(t, command(t.Context(), []string{"steal"}, &strings.Builder{}), "no such command: steal")
}

func TestCommitWithoutItsFile(t *testing.T) {
	require.ErrorIs(t, commit(t.Context(), nil, "", t.TempDir()+"/prepared", &strings.Builder{}), os.ErrNotExist)
}

func TestOldBrokerIsRejectedWithTheReleaseNeeded(t *testing.T) {
	_, err := run(t.Context(), config{brokers: examplekit.Kafka28(t), txns: 1}, &strings.Builder{})
	require.ErrorContains(t, err, "needs Kafka 3.0")
}
