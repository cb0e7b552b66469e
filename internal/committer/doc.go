// Package committer writes the output of a loop or sink in Kafka transactions.
//
// [Transactions] owns a member's sessions: it alternates between their IDs, and replaces one that has failed.
// [Committer] adds the source's offsets or acknowledgements, which makes it a member.Committer.
//
// The output is flushed before the offsets or acknowledgements are added. If a broker rejects some of
// it, the member thus finds out while it still holds the input.
//
// # Round trips
//
// With a round trip r and a replicated write w, the steps of a TV2 transaction cost:
//
//	first Produce to a broker  2r + 2w  the leader has the coordinator add the partitions, then appends
//	TxnOffsetCommit            2r + 2w  likewise
//	EndTxn                      r +  w  the coordinator stores the outcome
//	markers                     r + 2w  the leaders append them; the coordinator stores the completion
//
// The coordinator handles one change per ID at a time, so the steps of one transaction cannot overlap.
// With output on one broker, an ID needs 6r + 7w per transaction. Two IDs that were always busy would
// finish a transaction every 3r + 3.5w. Merely alternating between them hides only the markers, and
// leaves 5r + 5w.
//
// # Writing ahead
//
// A consumer group's member therefore overlaps its transactions (the scheduler's rule 9). Once the
// output of transaction A is written and the next commit is due, transaction B writes its output under
// the other ID. If B committed and A then failed, the group's offsets would be past records whose
// output was aborted. So B adds its offsets only after A has committed, and is aborted otherwise.
//
// This begins only after three commits in a row have each taken 2 ms: see ahead.go. Retries,
// transactions with participants, and drains get no overlap. Nor do share groups, which fetch nothing
// ahead.
//
// These alternatives were rejected:
//
//   - Registering the output partitions and the offsets partition in one request is impossible, because
//     brokers reject __consumer_offsets in a client's AddPartitionsToTxn. With two requests, a
//     transaction takes 4r + 4w.
//   - Registering the next transaction's likely partitions ahead would be faster still. But it adds
//     partitions whose leaders have not been heard from. If one of them has lost a commit marker, an
//     abort would erase the committed records: see internal/ledger.
//   - With more than two IDs, a member that runs a released version would not know all IDs of a dead
//     member, and could not abort its transactions.
package committer
