// Package metrics collects the metrics of sessions, pools, share consumers, loops, sinks and relays,
// independently of any monitoring system. Most programs use it through a plugin:
// github.com/ktxn/ktxn/plugin/ktxnprom for Prometheus, or github.com/ktxn/ktxn/plugin/ktxnotel
// for OpenTelemetry. docs/operations.md lists the metrics.
//
// To export them elsewhere, pass a [Collector] to netclient.WithHooks, declare what [Descs]
// returns, and call [Collector.Gather] at each export.
//
// No metric has a label for the transactional ID. Series with a group, a relay or a pool exist from
// the start of Run or a successful Initialize until Run returns or the pool is closed, and those with a
// topic or partition while it is assigned. The time of the last commit appears with the first. Only the
// relay that was last active has series for the outbox's backlog and failed rows. Counters start at 0, so
// that their first increase is visible, except for uncommon values of the labels request and op.
package metrics
