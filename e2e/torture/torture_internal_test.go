package torture

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRunFailsIfAKindOfFaultHasMissedTheClients(t *testing.T) {
	for want, report := range map[string]Report{
		"a short cut":       {LongCuts: 1, Faults: 1},
		"a long cut":        {ShortCuts: 1, Faults: 1},
		"broken no request": {ShortCuts: 1, LongCuts: 1},
	} {
		r := &run{cfg: Config{}.withDefaults(), report: report}
		require.ErrorContains(t, r.checkFaults(), want)
	}

	onlyFreezes := &run{cfg: Config{Schedule: []Fault{ShortFreeze}, FaultEvery: -1}}
	require.NoError(t, onlyFreezes.checkFaults())
}
