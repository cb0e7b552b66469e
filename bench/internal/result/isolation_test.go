package result_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

func TestIsolationComparesWithinEachPair(t *testing.T) {
	const ms = time.Millisecond
	pair := func(calm, troubled time.Duration) worker.Sample {
		return worker.Sample{Calm: worker.TenantP99{All: calm, OtherPartitions: calm}, Troubled: worker.TenantP99{All: 10 * troubled, OtherPartitions: troubled}}
	}
	side := result.Side{Name: "ktxn", Samples: []worker.Sample{pair(10*ms, 40*ms), pair(20*ms, 20*ms), pair(40*ms, 60*ms)}}
	rows := []result.Row{{Metric: result.Isolation, Sides: []result.Side{side, side}}}
	require.NoError(t, rows[0].Validate())
	require.Empty(t, result.Table(rows))
	require.Contains(t, result.IsolationTable(rows), "| in other partitions | **1.50** (1.00 to 4.00) | 40.0 / 20.0 | 3 |")
	require.Contains(t, result.IsolationTable(rows), "| all | **15.0** (10.0 to 40.0) | 400 / 20.0 | 3 |")

	side.Samples[0].Calm.All = 0
	require.ErrorContains(t, rows[0].Validate(), "nothing was measured")
}
