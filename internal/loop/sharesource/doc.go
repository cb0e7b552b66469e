// Package sharesource adapts a share consumer to internal/loop/member, as the source of a loop or sink.
//
//	open.go, config.go      the checks at startup
//	source.go, fetch.go     polls and commits; limits on what a fetch locks
//	locks.go                locks and the delivery limit
//	watch.go, postponed.go  watching topics, members, health and postponed records
//	observed.go             the backlog, for metrics
//
// The consumer knows nothing of the scheduler. It keeps the records' state under its own mutex, and
// shareconsumer/inside_source.go lists what the source may call beyond its public methods.
//
// The tests are those of txnloop and sharesink on share groups.
package sharesource
