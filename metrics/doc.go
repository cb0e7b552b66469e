// Package metrics collects the metrics of sessions, pools, publishers, share consumers, loops, tables,
// views, sinks and relays, independently of any monitoring system. Register a [Collector] as a hook,
// and read it at each export:
//
//	collector := metrics.New(nil) // nil ignores histograms
//	nc, err := netclient.New(kgo.SeedBrokers(brokers...), netclient.WithHooks(collector))
//
//	for _, s := range collector.Gather() {
//		fmt.Println(s.Name, s.Labels, s.Value)
//	}
//
// Most programs use a plugin instead: [github.com/ktxn/ktxn/plugin/ktxnprom] for Prometheus, or
// [github.com/ktxn/ktxn/plugin/ktxnotel] for OpenTelemetry. Use this package to write an exporter for
// another system.
//
// [Descs] describes the metrics, so that an exporter can declare them. [Collector.Gather] returns the
// counters and gauges, and the function that you pass to [New] gets each observation of a histogram.
// The [metrics reference] lists them all. No label holds a transactional ID, except that a relay's name
// is also its transactional ID.
//
// # When a series exists
//
//   - The series of a group, a view or a relay exist while its Run is running.
//   - The series of a pool or a publisher exist from a successful Initialize until it is closed.
//   - The series of a group's topic or partition exist while it is assigned.
//   - The time of the last commit appears after the first commit.
//   - The histogram of a handler's duration appears with the first call, and remains after Run returns.
//   - Only the most recently active relay reports the outbox's backlog and failed rows.
//
// Counters start at 0, so that their first increase is visible. The exceptions are series with an
// uncommon value of the label request or op, which appear when they are first incremented.
//
// [metrics reference]: https://github.com/ktxn/ktxn/blob/main/docs/reference/metrics.md
package metrics
