// Package txnloop reads records, has a handler process them, and commits what it writes together with
// the offsets or acknowledgements of the input.
//
//	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("billing", []string{"orders"}),
//		func(ctx context.Context, tx *txnloop.Tx, orders []*kgo.Record) error {
//			for _, o := range orders {
//				tx.Produce(ctx, billFor(o), nil)
//			}
//			return nil
//		})
//	if err != nil {
//		return err
//	}
//	return loop.Run(ctx) // until SIGTERM
//
// Readers with read_committed see the output of each record exactly once, whichever processes and
// brokers die. Run the same program in any number of processes: there are no transactional IDs to
// configure. With [ShareGroup] in place of [ConsumerGroup], the same handler reads from a share group.
// If the handler waits for a database or service, [Concurrency] runs many records at a time, in order
// per key.
//
// # When the handler fails
//
// If a retry cannot help, call [Tx.Reject]: the record goes to the [DeadLetters] topic and nothing
// waits. If the record is not at fault, return [Retriable]: it is retried until it succeeds.
//
// After any other error or a panic, the loop finds out which it is. Nothing of the call is committed,
// and its records are retried after a backoff, in ever smaller batches until one fails alone; [Each]
// saves that search. In a consumer group the records behind it wait, and all others continue. A record
// that fails for [RetryFor] while others succeed is dead-lettered, or ends Run if there is no such
// topic. If nothing else succeeds for that long, the loop calls the handler with a later record as a
// probe. A handler that stores offsets must be prepared for that: see [Tx.IsProbe].
//
// # Monitoring
//
// [Loop.Status] says whether the loop is ready and what blocks it. [HookFailure] gets each failure,
// [HookCommit] each transaction, and [Loop.Stats] has the sums. Failures are also logged, the first of
// a kind immediately and then one a minute: to the netclient's logger (kgo.WithLogger), or else to
// slog.Default.
package txnloop
