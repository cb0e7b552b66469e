// Package member is the driver of a read-process-write loop. txnloop and sharesink both run on it.
//
// A [Member] is one member of a group. One goroutine passes events to a scheduler.Scheduler and
// dispatches its actions to three adapters, which do not know each other or the member:
//
//   - a [Source] polls a consumer group or share group,
//   - an [Application] processes records and interprets the errors of user code,
//   - a [Committer] writes the output and makes it final.
//
// Polls, calls and commits run in other goroutines and report back with events.
package member
