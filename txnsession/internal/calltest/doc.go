// Package calltest checks that no sequence of calls loses a record in silence. It uses only the public API, on
// txntest inside testing/synctest.
//
// A seed draws a cluster, the producers' options, and which mistakes its program makes. It runs in three phases:
//
//  1. Several goroutines make random calls, legal or not, of one shared session, its producers and a pool. In some
//     seeds the network fails meanwhile. Each call and its result go into a history.
//  2. The calls and faults end. The session must commit again, and so must each session of the pool.
//  3. Everything is closed, and the history is compared with the log, the metrics and what another client reads.
//
// The checks are in the files that begin with "check". Concurrent calls have no known order, so model_test.go works
// out which transactions a call may have met, and a check fails only if no order explains the result.
//
// To add a kind of call, write a method of caller that makes it through caller.record, and list the method in a table
// of caller_test.go. If the call ends or fails a transaction, also list its op in history_test.go.
//
// A seed repeats the choices, but not the scheduling of goroutines, so a failure may need several runs:
//
//	KTXN_SEEDS=5000 go test ./txnsession/internal/calltest -timeout 1h   # that many new seeds
//	KTXN_SEED=17 go test ./txnsession/internal/calltest -count 20        # one, with its history if it fails
package calltest
