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
// This prevents the following sequence: worker A stalls, its lock expires, the group delivers the
// record to worker B, and both commit their output. With claims, the worker whose claim is second in
// the log commits only if the first claim was aborted.
//
// The single partition gives all workers the same order, and a claim commits atomically with the
// output. So no clock, lock or delivery count has to be trusted; the share group's locks only make
// conflicts rare. A transaction waits only for earlier claims, which rules out deadlock.
//
// A worker may also prepare its transaction after the validation, and leave the commit to another process.
// To the other workers, that claim looks like one whose worker has crashed just before its commit.
//
// Claims require transaction version 2. With earlier versions, consecutive transactions share an epoch,
// so a delayed EndTxn could commit the next transaction before its claim is validated.
//
// The record encoding (docs/internals/formats.md) and [View], a reader's state, do no I/O, so tests can
// run them under their own scheduler. A [Log] reads the topic into a view, checks the topic's
// configuration, and trims it.
//
// # Terms
//
// An entry is a claim, a note, a checkpoint or a transaction marker in the log. A record of the share group is done
// once no claim on it can commit. For each partition, the log summarizes the done records as a floor, below
// which every offset is done, and the committed ranges above it. A view is whole once it has read the entries
// that existed at its creation, and a checkpoint has covered those that were deleted before.
//
// # Dropped records
//
// Every offset that a group finishes gets a claim or a note (note.go), unless it has no record. So if the
// group has passed a record that is not done, Kafka has dropped it at the delivery limit, or an operator has
// skipped it. A survey lists such offsets (survey.go), and the share consumer's finder reads them.
//
// # Trimming
//
// A worker writes a checkpoint through a separate kgo client. A few seconds later it deletes the entries
// that the checkpoint covers, never an open claim. The checkpoint raises each partition's floor
// to the group's start offset, but never over an offset that may be a dropped record: see verified.go.
//
// Another worker may not have read the deleted entries yet. It builds a new view from the log's start,
// and validates nothing until it reaches the end, because only the checkpoint tells it what it has
// missed.
//
// # Rejected alternatives
//
//   - With several partitions, a transaction would need several claims, written in a fixed order.
//   - Retention and compaction cannot know which claims are still needed.
//   - Tailing the log at all times would wake every worker for every claim.
//   - Switching to KIP-1289 automatically, once brokers have it, would cause duplicates: workers would
//     switch at different times, and one that has switched neither writes nor reads claims.
package claimlog
