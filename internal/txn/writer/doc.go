// Package writer sends the Produce requests of a session. There is one [Writer]
// for each session, shared by its producers, because sequence numbers belong to
// the session's identity: if two producers both numbered a partition from 0, its
// leader would drop the second one's batches as duplicates.
//
// A session's producers must therefore agree on their batching and buffering options, though each has
// its own default topic and partitioner.
//
// # From a record to its promise
//
// A record passes through these files:
//
//  1. produce.go: [Source.Produce] joins the session's open transaction
//     (transaction.go) and takes space in the buffer (space.go). A record without a context of its own gets
//     the call's (supplied.go). A record whose topic is not in the netclient's cache is copied
//     (content.go), and waits for metadata (topic.go).
//  2. place.go: the partitioner chooses a partition (partitioner.go), and the record is
//     encoded into the partition's open batch (batch.go, encode.go).
//  3. own.go, leader.go: with the first batch of a partition, the session adds the
//     partition to the transaction, and its leader is looked up. The partitions of
//     several leaders are registered together (register.go).
//  4. partition.go, finish.go: a batch that is full or due is closed, assigned its
//     sequence number, compressed and checksummed.
//  5. sink.go, request.go: the sink of the leader puts one batch of each of its
//     partitions into a request, and the request is encoded.
//  6. response.go: each batch is accepted, retried or failed.
//  7. promise.go: one goroutine runs the promises.
//
// Meanwhile timers.go enforces deadlines, cancel.go decides when a context drops its record,
// waitreason.go reports why records are waiting, and promisewatch.go reports a promise that does not return.
//
// ProducerLinger defaults to 0 instead of kgo's 10 ms. A partial batch is sent as soon as nothing is in
// flight to its broker. A transaction of one record thus does not wait, and under load batches fill
// during the previous request.
//
// # Order
//
// The batches of a partition are sent in sequence number order. If one must be retried,
// those in flight behind it are rejected as out of order and are retried after it. Only
// the five oldest batches of a partition may be in flight, because its leader
// deduplicates only a producer's last five: if the response to the first were lost and
// five newer ones were accepted, the retry of the first would be rejected as out of
// order. A partition moves to a new leader only when none of its batches is in flight.
//
// OUT_OF_ORDER_SEQUENCE_NUMBER is thus an error only for the oldest outstanding batch. Waiting for all
// responses before a retry would add a round trip without improving the order. A partition's first
// batch in a transaction has two more rules: see partition.sendableBy and newpartitions.go.
//
// # Transactions
//
// A record belongs to the transaction that is open when Produce is called. The writer
// creates a new transaction value for each, so that a late response cannot affect the
// next one. If a record is accepted and then fails, its transaction fails with it
// (Txn.Fail), so that a commit cannot miss the record. After that, nothing more is sent
// for the transaction.
//
// The Java client does the same. Suppose that only the promise reported the failure: a promise may be
// nil, or its result may be read only after Commit, so Commit would return nil with a record missing.
// The transaction therefore becomes abortable before the promise runs. To skip oversized records, an
// application must check their size itself, or abort and start over. Only the outbox, which checks each
// promise before it commits, turns this off: see skiprejected.go.
//
// A record that is not accepted, because the buffer is full, its producer is closed or no transaction is
// open to it, fails the transaction only if nothing else can report it, or if the session is that of a relay,
// loop or sink: see rejected.go.
//
// # Locks
//
// Writer.mu guards all state. Unexported functions are called with mu held, unless
// they lock it themselves or their comment says otherwise. Requests are never
// handed to the network under mu: they are gathered in Writer.outbox, and
// Writer.unlockAndSend sends them.
//
// A lock per partition gained nothing on two cores, and failing a transaction would have to take them
// all.
//
// While holding mu, the writer calls the non-blocking methods of a Txn (Advance, Wrote);
// the session holds no lock when it calls its participants. Partitioners, hooks for
// partitioned records and ProducerBatchMaxBytesFn run under mu, just as kgo runs them
// under its own locks, and must not call the producer. Promises and all other hooks run
// with no lock held.
package writer
