package main

import (
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

func requireBoth(t *testing.T, cfg config) {
	t.Helper()
	var out strings.Builder
	r, err := run(t.Context(), cfg, &out)
	require.NoError(t, err, out.String())
	want := []int{1, 2, 3, 4, 5, 6, 7}
	require.Equal(t, result{journal: want, visible: want, written: len(want) + 1}, r)
	require.Contains(t, out.String(), "recovering transfer 3, the last in the journal: committed")
}

func TestEmbedded(t *testing.T) {
	requireBoth(t, config{})
	requireBoth(t, config{twoPhase: true})
}

func TestDecidedTransferOutlivesItsTimeout(t *testing.T) {
	embedded := txntest.NewCluster(t, txntest.SeedTopics(1, "transfers"))
	cfg := config{brokers: strings.Join(embedded.ListenAddrs(), ","), topic: "transfers", journal: filepath.Join(t.TempDir(), "journal")}
	var out strings.Builder
	// The second and third processes die while they redo transfer 2.
	for _, dieAfter := range []int{decided, prepared, decided, 0, 0} {
		killed, err := child.Run(t.Context(), &out, "bank", "-brokers", cfg.brokers, "-topic", cfg.topic,
			"-id", "bank", "-journal", cfg.journal, "-upto", "2", "-die", strconv.Itoa(dieAfter))
		require.NoError(t, err, out.String())
		require.Equal(t, dieAfter > 0, killed, out.String())
		embedded.Advance(11 * time.Minute)
	}
	cluster, err := examplekit.Open(t.Context(), cfg.brokers)
	require.NoError(t, err)
	defer cluster.Close()
	r, err := verify(t.Context(), cluster, cfg, &out)
	require.NoError(t, err, out.String())
	require.Equal(t, result{journal: []int{1, 2}, visible: []int{1, 2}, written: 5}, r)
}

func TestRealKafka(t *testing.T) {
	kafkatest.Needs(t, kafkatest.DescribeTransactions)
	for name, tt := range map[string]struct {
		spec     kafkatest.Spec
		twoPhase bool
	}{
		"latest":  {kafkatest.Latest(), false},
		"TV0":     {kafkatest.TV0(), false},
		"KIP-939": {kafkatest.Prepared(), true},
	} {
		t.Run(name, func(t *testing.T) {
			requireBoth(t, config{
				brokers: strings.Join(kafkatest.Shared(t, tt.spec).Seeds(), ","), twoPhase: tt.twoPhase,
			})
		})
	}
}

func TestFailsWithoutTwoPhaseCommitSupport(t *testing.T) {
	old := txntest.NewCluster(t)
	_, err := run(t.Context(), config{brokers: strings.Join(old.ListenAddrs(), ","), twoPhase: true}, &strings.Builder{})
	require.ErrorContains(t, err, "does not support two-phase commit")
}

func TestOldBrokerIsRejectedWithTheReleaseNeeded(t *testing.T) {
	_, err := run(t.Context(), config{brokers: examplekit.Kafka28(t)}, &strings.Builder{})
	require.ErrorContains(t, err, "needs Kafka 3.0")
}
