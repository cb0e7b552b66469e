package metrics_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/metrics"
)

// Dashboards and alerts, including users' own, depend on these names and labels. The plugins derive theirs from these.
func TestMetricsKeepTheirNamesAndLabels(t *testing.T) {
	kinds := map[metrics.Kind]string{metrics.Counter: "counter", metrics.Gauge: "gauge", metrics.Histogram: "histogram"}
	var got []string
	for _, d := range metrics.Descs() {
		got = append(got, fmt.Sprintf("%s %s (%s) %v", kinds[d.Kind], d.Name, d.Unit, d.Labels))
	}
	require.Subset(t, got, []string{
		"histogram ktxn.commit.duration (s) []",
		"counter ktxn.transactions ({transaction}) [outcome]",
		"gauge ktxn.open_transactions ({transaction}) []",
		"gauge ktxn.oldest_transaction.age (s) []",
		"counter ktxn.fences ({session}) []",
		"counter ktxn.request.retries ({retry}) [request]",
		"counter ktxn.repaired_markers ({marker}) []",
		"counter ktxn.lost_locks ({record}) []",
		"gauge ktxn.pool.sessions ({session}) [pool state]",
		"gauge ktxn.pool.waiters ({caller}) [pool]",
		"gauge ktxn.pool.fenced () [pool]",
		"counter ktxn.records ({record}) [group]",
		"counter ktxn.dead_letters ({record}) [group]",
		"counter ktxn.discarded_records ({record}) [group]",
		"counter ktxn.record.retries ({retry}) [group]",
		"counter ktxn.failures ({failure}) [group op]",
		"gauge ktxn.loop.ready () [group]",
		"gauge ktxn.loop.failing () [group]",
		"gauge ktxn.loop.paused () [group]",
		"gauge ktxn.loop.blocked_partitions ({partition}) [group]",
		"counter ktxn.loop.handler.time (s) [group]",
		"gauge ktxn.loop.lag ({offset}) [group topic partition]",
		"gauge ktxn.loop.offset ({offset}) [group topic partition]",
		"gauge ktxn.sink.workers ({worker}) [group]",
		"gauge ktxn.relay.active () [relay]",
		"gauge ktxn.relay.failing () [relay]",
		"gauge ktxn.relay.backlog_rows ({row}) [relay]",
		"gauge ktxn.relay.oldest_row.age (s) [relay]",
		"gauge ktxn.relay.failed_rows ({row}) [relay]",
		"counter ktxn.relay.sent_rows ({row}) [relay]",
		"counter ktxn.relay.set_aside_rows ({row}) [relay]",
		"counter ktxn.relay.failures ({failure}) [relay op]",
		"gauge ktxn.build.info () [version]",
		"counter ktxn.output_records ({record}) [group]",
		"counter ktxn.rebalances ({rebalance}) [group]",
		"gauge ktxn.oldest_record.age (s) [group topic]",
		"gauge ktxn.last_commit.timestamp (s) [group]",
		"histogram ktxn.handler.duration (s) [group]",
		"counter ktxn.passed_over_records ({record}) [group]",
		"gauge ktxn.loop.postponed () [group topic partition]",
		"gauge ktxn.table.restoring () [group topic partition]",
		"gauge ktxn.table.restore.remaining ({offset}) [group topic partition]",
		"gauge ktxn.table.keys ({key}) [group topic partition]",
		"gauge ktxn.table.size (By) [group topic partition]",
		"gauge ktxn.view.loaded () [topic]",
		"gauge ktxn.view.failing () [topic]",
		"gauge ktxn.view.staleness (s) [topic]",
		"gauge ktxn.view.keys ({key}) [topic]",
		"gauge ktxn.view.size (By) [topic]",
		"counter ktxn.dropped_records ({record}) [cause]",
		"counter ktxn.publisher.calls ({call}) [publisher result]",
		"histogram ktxn.publisher.call.duration (s) [publisher result]",
		"gauge ktxn.publisher.waiters ({caller}) [publisher reason]",
		"counter ktxn.publisher.transactions ({transaction}) [publisher]",
		"counter ktxn.publisher.repeated_calls ({call}) [publisher]",
		"gauge ktxn.publisher.stalled () [publisher topic partition]",
	})
}
