// Package writer sends the Produce requests of a session. There is one [Writer]
// for each session, shared by its producers, because sequence numbers belong to
// the session's identity: if two producers both numbered a partition from 0, its
// leader would drop the second one's batches as duplicates.
//
// # From a record to its promise
//
// A record passes through these files:
//
//  1. produce.go: [Source.Produce] joins the session's open transaction
//     (transaction.go) and takes space in the buffer (space.go). A record whose
//     topic is unknown waits for metadata (topic.go).
//  2. partitioner.go: the partitioner chooses a partition, and the record is
//     encoded into the partition's open batch (batch.go, encode.go).
//  3. own.go, leader.go: with the first batch of a partition, the session adds the
//     partition to the transaction, and its leader is looked up.
//  4. partition.go, finish.go: a batch that is full or due is closed, assigned its
//     sequence number, compressed and checksummed.
//  5. sink.go, request.go: the sink of the leader puts one batch of each of its
//     partitions into a request, and the request is encoded.
//  6. response.go: each batch is accepted, retried or failed.
//  7. promise.go: one goroutine runs the promises.
//
// Meanwhile timers.go enforces deadlines, and waitreason.go reports why records are
// waiting.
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
// # Transactions
//
// A record belongs to the transaction that is open when Produce is called. The writer
// creates a new transaction value for each, so that a late response cannot affect the
// next one. If a record is accepted and then fails, its transaction fails with it
// (Txn.Fail), so that a commit cannot miss the record. After that, nothing more is sent
// for the transaction.
//
// # Locks
//
// Writer.mu guards all state. Unexported functions are called with mu held, unless
// they lock it themselves or their comment says otherwise. Requests are never
// handed to the network under mu: they are gathered in Writer.outbox, and
// Writer.unlockAndSend sends them.
//
// While holding mu, the writer calls the non-blocking methods of a Txn (Advance, Wrote);
// the session holds no lock when it calls its participants. Partitioners, hooks for
// partitioned records and ProducerBatchMaxBytesFn run under mu, just as kgo runs them
// under its own locks, and must not call the producer. Promises and all other hooks run
// with no lock held.
package writer
