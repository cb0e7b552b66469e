// Package heartbeat calls a function periodically until a deadline passes
// without a success, and reports why it stopped:
//
//	loop := heartbeat.Start(ctx, interval, deadline, func(ctx context.Context) (time.Duration, error) {
//		return 0, renewLock(ctx) // 0 keeps the interval
//	})
//	<-loop.Done()
//	fmt.Println("stopped:", loop.Err())
//
// A writer does not need this package for transaction heartbeats. A session of
// [github.com/ktxn/ktxn/txnsession] sends them itself if it has the
// TransactionSessionTimeout option and the cluster supports them.
//
// A [Loop] calls a function, the beat, to keep alive something that a peer
// would otherwise expire: a transaction session on its coordinator, a
// membership, a lock. It tracks the interval between beats, the deadline by
// which one must succeed, and the time remaining. It does no I/O and is
// independent of Kafka.
//
// # Lifecycle
//
// [Start] starts the loop. It stops for exactly one reason: [Loop.Stop] was
// called, the context is done, the deadline passed without a success, or the
// beat returned an error marked by [Permanent]. [Loop.Done] signals that it has
// stopped and [Loop.Err] reports why. The first reason wins.
//
// # Timing
//
// Starting counts as a success, because the caller has just proven that it is
// alive, so the first beat comes one interval later. Each success extends the
// deadline, measured from just before the beat was called rather than from its
// response. The peer may have restarted its own timer at any point in between,
// and only the earliest is safe to rely on.
//
// The interval is measured between the starts of beats. If a beat takes longer,
// the next one follows immediately. A wait never exceeds two thirds of the
// deadline, regardless of the interval or an override. When beats begin to
// fail, the loop notes the time left until the deadline, and waits at most a
// third of that time before each retry. That leaves room for two more attempts
// if failures are fast. A beat's context lasts until the deadline, so a beat
// that should be retried when it hangs must set its own timeout.
//
// # Concurrency
//
// A loop is one goroutine, which calls the beat and the [OnMiss] function one
// at a time. The methods of a Loop are safe for concurrent use, but those two
// functions must not call [Loop.Stop].
package heartbeat
