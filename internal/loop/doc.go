// Package loop is the module's read-process-write loop. txnloop and sharesink both run on it.
//
// A [Member] is one member of a group. In one goroutine it takes records from a [Source], has a
// [Worker] process them, and makes the result final by an [Output]. Each record that it has polled
// is in one of three places:
//
//	the worker   the application is processing it
//	Pending      it is processed, and waits for the commit
//	Kept         it waits for another try, after a failure or an abort
//
// The sources are [Group] and [Share], and the output is [Transactions], unless a share sink works
// at least once. What an error of the application means is the worker's business.
package loop
