package once_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/e2e/once"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

func TestEachInputIsCommittedOnceWhileWorkersAreKilledAndStopped(t *testing.T) {
	prove(t, once.Config{Duration: time.Minute, Records: 30_000})
}

func TestHandOffsCommitEachInputOnceWhileWorkersAndTheCommitterFail(t *testing.T) {
	prove(t, once.Config{HandOff: true, Duration: 15 * time.Second, Records: 10_000})
}

func TestLoopsCommitEachInputOnceWhileWorkersHandlersAndBrokersFail(t *testing.T) {
	for _, group := range []once.Group{once.Cooperative, once.Share} {
		t.Run(string(group), func(t *testing.T) {
			t.Parallel()
			prove(t, once.Config{Duration: time.Minute, Loop: group, Table: group != once.Share, Records: 15_000, KillNodeEvery: 45 * time.Second})
		})
	}
}

// prove does a run on one node.
func prove(t *testing.T, cfg once.Config) {
	if cfg.Loop != once.Cooperative {
		kafkatest.Needs(t, kafkatest.ShareGroups)
	}
	cfg.Seed, cfg.Log = testkit.Seed(t), t.Logf
	report, err := once.Run(t.Context(), kafkatest.Own(t, once.Spec(kafkatest.Latest().Version, 1)), cfg)
	t.Log(report)
	require.NoError(t, err)
	require.Equal(t, cfg.Records, report.Counts[0].Once)
}
