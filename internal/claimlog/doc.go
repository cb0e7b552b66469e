// Package claimlog decides which transaction may process a record of a share group, on
// brokers whose share groups know nothing of transactions.
//
// A worker writes a claim to a log, in the same transaction as its output: the group, and the
// offsets of the records that it has processed. The log is a topic with one partition. Before
// the worker commits, it reads the log up to its own claim. If an earlier claim on one of the
// records was committed, the record is done, and the worker aborts. If an earlier claim is
// still open, the worker waits for its outcome. Afterwards it acknowledges the records in the
// ordinary way. An acknowledgement that is lost does no harm: the record is delivered again,
// and the log shows that it is done.
//
// So the log decides, and the locks of the share group only make conflicts rare.
//
// The format of the log's records and the [View] that a reader has of the log do no I/O. A [Log]
// reads the topic into a view, checks its settings, and shortens it.
package claimlog
