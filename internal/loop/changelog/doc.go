// Package changelog stores a loop's table in a compacted topic, and restores it from there. The topic has the input's
// keys and partition numbers. Package store has the table's memory.
//
// Each rule has a test that fails without it: internal/testkit/mutant/table.go lists them.
//
// # Writing
//
// A commit writes the last value of each key that its calls have changed. Fencing needs nothing new: the records share
// their transaction with the offset of their input, which the group's generation guards. A former owner therefore
// cannot overwrite its successor.
//
// # Restoring
//
//  1. The member gets the partition, and fences its transactional IDs.
//  2. kgo fetches stable offsets, which waits for any transaction that has offsets for the partition.
//  3. Only now the member lists the changelog's high watermark. The last stable offset would be too early, because
//     committed values can lie behind an open transaction.
//  4. It reads up to there, and checks the result against a checkpoint.
//  5. The partition's calls may start.
//
// A restore has its own goroutine, and is canceled when the partition is lost. Within one of kgo's callbacks, a long one
// would get the member expelled, and its successor would start again. Other partitions continue meanwhile.
//
// Step 1 does not end every open transaction, so step 4 may wait for one to time out. If Kafka has lost its marker, only
// the marker repair helps. A restoring member writes nothing, so it registers the changelog for that when it joins.
//
// # Checkpoints
//
// A checkpoint says that at some offset of the input, the table has some digest. Each commit stores one with its
// offsets, and one in a header of its last changelog record. The first counts unless a reset has erased it. There is
// one rule: after a restore, the group's offset and the table's digest must be those of the checkpoint.
//
// That notices offsets that were reset or have expired, and a member without the table, which copies the checkpoint
// while it advances the offset. It also notices a changelog that was recreated, has lost records, or was written by
// someone else. Numbering the commits and counting the keys was rejected: compaction can remove the last number, and a
// count misses a changed value.
//
// A healthy restore can fail the check too:
//
//   - It has continued with the base of an earlier assignment, or was slow, and compaction has meanwhile removed a
//     tombstone. So a restore that fails starts again once.
//   - A former leader has returned an old high watermark. So the member looks for further records for 4 s.
//   - The member has lost the partition without knowing yet, and has read what its successor has committed. So it asks
//     the group's coordinator before it reports a mismatch.
//
// # Expiry
//
// Values expire without tombstones, and retention deletes their records. A checkpoint therefore has a horizon, and
// its digest leaves out older values. The horizon follows the input that is committed: see [store.Store.InputTime]. During a
// long downtime it stands still, so retention can delete values that the checkpoint counts. The digest is compared even
// then, and retention.go decides whether retention explains a difference, and whether the input can do without them.
//
// A restore skips the expired records if the broker can find where they end, and otherwise reads from the start.
package changelog
