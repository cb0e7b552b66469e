package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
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
