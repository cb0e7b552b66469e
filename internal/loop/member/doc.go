// Package member is the driver of a read-process-write loop. txnloop and sharesink both run on it.
//
// A [Member] is one member of a group. One goroutine passes events to a scheduler.Scheduler and
// dispatches its actions to three adapters, which do not know each other or the member:
//
//   - a [Source] polls a consumer group or share group,
//   - an [Application] processes records and interprets the errors of user code,
//   - a [Destination] writes the output and makes it final.
//
// The adapters take arguments and return values, and the scheduler makes every decision. Polls, calls
// and commits run in other goroutines and report back with events. However long one of them blocks, the
// member can therefore still pause, report its status and allow a rebalance.
package member
