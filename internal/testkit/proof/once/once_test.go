package once_test

import (
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/proof/once"
)

func TestEachInputIsCommittedOnceWhileWorkersAreKilledAndStopped(t *testing.T) {
	if testing.Short() || runtime.GOOS == "windows" {
		t.Skip("needs SIGSTOP and a minute: go test ./internal/testkit/proof/once, or longer: go run ./internal/testkit/proof/cmd/once")
	}
	cfg := once.Config{Duration: time.Minute, Records: 30_000, Log: t.Logf}
	report, err := once.Run(t.Context(), kafkatest.Own(t, once.Spec(kafkatest.Latest().Version, 1)), cfg)
	t.Log(report)
	require.NoError(t, err)
	require.Equal(t, cfg.Records, report.Counts[0].Once)
}
