// Package txnloop reads records, has a handler process them, and commits what it writes
// together with the fact that they are done.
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
// Readers with read_committed see the output of each record exactly once, whichever
// processes and brokers die. Run the same program as often as you like: there are no
// transactional ids to configure. With [ShareGroup] in place of [ConsumerGroup], the same
// handler reads from a share group.
//
// # When the handler fails
//
// Nothing of that call is committed, and its records come again after a back-off. If they
// fail again, the loop divides them until it has found the record that fails; [Each] spares
// that. In a consumer group the records behind it in its partition wait, and all others go
// on.
//
// A record that fails for [RetryFor] while others succeed goes to the [DeadLetters] topic,
// or ends Run if there is none. As long as all records fail, none is given up. To tell the
// two apart, the loop now and then calls the handler with one of the waiting records, and
// aborts its output. If you know that a record is bad, call [Tx.Reject], and nothing waits.
//
// # Seeing what happens
//
// Failures go to the netclient's logger (kgo.WithLogger): the first of a kind at once, then
// one a minute. [HookFailure] gets all of them, [HookCommit] each transaction, and
// [Loop.Stats] has the sums.
package txnloop
