// Package claimlog decides which transaction may process a record of a share group, on brokers
// whose share groups do not support transactions.
//
// A worker writes a claim to a log, in the same transaction as its output. The claim holds the
// group and the offsets of the processed records. The log is a topic with one partition. Before
// the worker commits, it reads the log up to its own claim. If an earlier claim on one of the
// records was committed, the record is done, and the worker aborts. If an earlier claim is still
// open, the worker waits for its outcome. Afterward it acknowledges the records as usual. A lost
// acknowledgement is harmless: the record is redelivered, and the log shows that it is done.
//
// The log is the source of truth; the share group's locks only make conflicts rare.
//
// The record encoding and [View], a reader's state, do no I/O. A [Log] reads the topic into a
// view, checks the topic's configuration, and trims it.
package claimlog
