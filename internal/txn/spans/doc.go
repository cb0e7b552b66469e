// Package spans notes where the records of a prepared transaction lie, and reads them back after Kafka has aborted it.
// producer.Redo then writes them in a new transaction.
//
// A [Span] has the first and last offset of the transaction in one partition, and the number of its records. Other
// producers' records may lie in between. The producer ID and epoch tell them apart: under any transaction version, a
// producer's next transaction begins only behind the last record of this one.
//
// # Only the partitions can prove an abort
//
// The coordinator's verdict is not enough, because of this sequence on Kafka 4.3 and 4.4:
//
//  1. Transaction A is aborted, and the coordinator loses its marker for one partition.
//  2. The next transaction of that producer ID commits there. Its marker also commits A's records.
//  3. The coordinator and A's other partitions report an abort, so a copy of A repeats those records.
//
// [ProveAborted] therefore requires an abort marker in every partition. No consumer can then see any of the records,
// whatever the coordinator has decided, so it is not queried at all. The proof also works after the coordinator has
// forgotten the transaction.
//
// # Rejected alternatives
//
//   - Saving the records with the PreparedTxn would be the outbox that two-phase commit is meant to spare.
//   - Always reading up to the marker is simpler than asking for the list of aborted transactions. But the marker of a
//     timeout follows minutes of other producers' records, which can be gigabytes in each partition.
//   - Always relying on that list would wait for every older transaction in the partition, since brokers report it
//     only below the last stable offset. Such a transaction may be waiting for the caller to commit it.
package spans
