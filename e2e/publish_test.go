package e2e_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/e2e/torture"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// A publisher's calls are whole or absent as reported, while a node is frozen, and while a killed node leaves a
// partition below its minimum ISR. The command e2e/cmd/publish has the long forms, and checks latency too.
func TestPublishThroughNodeFaults(t *testing.T) {
	kafkatest.Needs(t, kafkatest.TV2)
	c := kafkatest.Own(t, torture.Spec(kafkatest.Default))
	seed := testkit.Seed(t)
	const rate = 100

	frozen, err := torture.Publish(t.Context(), c, torture.Config{
		Duration:   time.Second,
		Schedule:   []torture.Fault{torture.ShortFreeze},
		Rest:       2 * time.Second,
		FaultEvery: -1,
		Seed:       seed,
		Log:        t.Logf,
	}, rate)
	t.Log(frozen)
	require.NoError(t, err)
	require.Positive(t, frozen.All.Committed)

	// The outage comes last, because it leaves the cluster with too few replicas for a freeze.
	outage, err := torture.PublishInOutage(t.Context(), c, torture.OutageConfig{
		Sickness:  torture.BelowMinISR,
		Duration:  time.Second,
		Margin:    time.Second,
		Rate:      rate,
		SickShare: 0.2,
		Seed:      seed,
		Log:       t.Logf,
	})
	t.Log(outage)
	require.NoError(t, err)
	require.Positive(t, outage.Healthy.Committed)
	require.Positive(t, outage.Sick.Committed, "calls without a deadline wait for the recovery")
}
