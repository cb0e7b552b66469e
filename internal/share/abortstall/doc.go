// Package abortstall examines share partitions that aborted records have stalled. Kafka 4.2 to 4.4 has two such bugs,
// which docs/reference/kafka-bugs.md describes. In both, the partition's start offset rests on an aborted record.
//
// That offset is the one in the leader's memory. DescribeShareGroupOffsets returns the stored one, which is written
// before each move and so can lie a whole window earlier, on a finished record. The leader tells its own only
// indirectly, and a [Probe] finds it.
//
// # A cut batch
//
// If the start offset lies inside an aborted batch, a fetch locks records of that batch and then fails. The member
// holds those locks, so it can acknowledge the records as gaps. shareconsumer/cutbatch.go does that.
//
// # A full window
//
// The leader archives aborted records as it acquires them, and moves the start offset only after it has stored an
// acknowledgement, a release or an expiry. Once archived records fill the window, nothing is left to acknowledge. A
// member can only report that, and [Plan] and [Skip] end it once the group is empty. These do not end it:
//
//   - Larger fetches, or whole batches: the window limits both, except for the rest of one batch.
//   - Acknowledging the archived offsets: the leader rejects that, and stores nothing.
//   - Closing all share sessions: the leader reloads the partition, and fills the window again.
//   - Raising share.partition.max.record.locks: brokers allow 4,000 by default.
//   - A moment of read_uncommitted: any member could receive aborted records.
//
// Members could leave the group and reset it themselves. But all of them must be gone at once, including those of other
// clients, and meanwhile the healthy partitions would stand still too.
package abortstall
