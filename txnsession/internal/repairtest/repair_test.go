package repairtest_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/repairsim"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestRepairDoesNoHarmWithoutLostMarkers(t *testing.T) {
	repairsim.Run(t, repairsim.Config{Seeds: 200})
}

func TestRepairIsComplete(t *testing.T) {
	repairsim.Run(t, repairsim.Config{Seeds: 100, LosesMarkers: true})
}

func TestSeedsNameOnlyDocumentedCases(t *testing.T) {
	page, err := os.ReadFile("../../../docs/internals/marker-repair.md")
	require.NoError(t, err)
	require.NotEmpty(t, repairsim.Cases())
	for _, heading := range repairsim.Cases() {
		require.Contains(t, string(page), "\n### "+heading+"\n")
	}
}
