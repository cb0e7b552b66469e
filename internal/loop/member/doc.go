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
//
// The goroutine of [Member.Run] is called the driver. It hands polls to the fetch worker, and operations to
// the commit worker. Each of those two goroutines runs one job at a time. Every call has a goroutine of its
// own, and so has a transaction that is written ahead.
//
// An operation is a Write, Commit, Abort or Release of the scheduler. The commit worker ends each with a Done
// event. A call joins the transaction if it writes to it while it is still running; other calls hold their
// output in memory until their commit.
package member
