package e2e_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/e2e/torture"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// Nodes are frozen and killed under twelve sessions, for half a minute each with transaction
// versions 2 and 0. For a longer run:
//
//	go run ./e2e/cmd/torture -duration 10m
func TestTorture(t *testing.T) {
	tv0 := kafkatest.ThreeNodes()
	tv0.TransactionVersion = 0
	for name, spec := range map[string]kafkatest.Spec{"TV2": kafkatest.ThreeNodes(), "TV0": tv0} {
		t.Run(name, func(t *testing.T) {
			report, err := torture.Run(t.Context(), kafkatest.Own(t, spec), torture.Config{
				Duration: 30 * time.Second, Freezes: 2, Kills: 1, Rest: 2 * time.Second, Seed: testkit.Seed(t), Log: t.Logf,
			})
			t.Log(report)
			require.NoError(t, err)
			require.Positive(t, report.Committed)
			require.Positive(t, report.Aborted)
			require.Positive(t, report.Prepared)
			require.Positive(t, report.Unknown, "some calls were cut short")
			require.Positive(t, report.Visible)
		})
	}
}
