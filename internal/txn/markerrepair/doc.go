// Package markerrepair repairs the transaction markers that Kafka 4.3 and 4.4 can lose (KAFKA-20734). It
// prevents this sequence:
//
//  1. Transaction A writes to a partition, and Commit returns nil.
//  2. The partition has no leader when the coordinator comes to write A's marker. The coordinator drops
//     the marker and completes A anyway, so A stays open in that partition.
//  3. Transaction B of the same producer ID writes to the partition, and is aborted.
//  4. B's abort marker ends both transactions, and A's committed records are gone.
//
// With the outcomes swapped, aborted records become visible. Without a B, read_committed consumers wait
// forever. So the session has to notice step 2, and get A's marker written before step 3.
// docs/reference/kafka-bugs.md describes the cases in which it cannot.
//
// The session often cannot be sure that a marker is lost. One rule therefore governs the repair: repeat
// only an outcome that is known for this ID, and do nothing that could change visible data or stall the
// ID if the marker was not lost after all.
//
// # The ledger
//
// When a transaction ends, each of its partitions and groups gets an entry in the ID's ledger, with the
// outcome, the leader epoch and the offset of its first record. The entry is removed when a check finds the
// marker written, when a later write there is accepted, or when it has settled without a disruption. If a
// later transaction ends before that, it queues behind the first in the same entry.
//
// The ledger is kept even on releases without the bug, where checks skip their queries. An upgrade to
// an affected release restarts the brokers, so the transaction that began before the upgrade is the one
// most likely to lose a marker.
//
// # When markers are checked
//
// Before B first writes to a partition, [Txn.Admit] compares two numbers with those in A's entry: the
// netclient's count of disruptions, and the cached leader epoch. If neither suggests an outage, the
// write proceeds without any additional request. Otherwise it waits for a check. Begin also checks
// after a disruption, and a watcher checks the ledgers of idle sessions.
//
// Often the first sign of an outage is that B's own Produce fails. A plain retry would reach the
// restarted leader and complete step 3. The writer therefore calls txnsession.Txn.Own, and thus Admit,
// again before it retries a partition's first batch. Before TV2, AddPartitionsToTxn and AddOffsetsToTxn
// come first, so they check before a retry too, and keep kgo from silently repeating them on a new
// connection.
//
// # Registered partitions
//
// Under TV2, a wide transaction registers its partitions without a word from their leaders, so no failed Produce
// would warn it before step 4. It therefore registers only partitions that have no entry. [Handle.Confirm] removes
// the entries: once a poll has shown A complete, it reads the leader epochs from the coordinator's own broker,
// whose metadata would have made it drop the marker. That runs in the background after a wide transaction, and
// otherwise when a registration needs it.
//
// A group is never registered that way, because the documented ACLs do not show its partition's leader epoch.
//
// # How a marker is repaired
//
// If the ACLs allow it, the check sends WriteTxnMarkers. Otherwise B fails with ErrLostMarker
// (admitChecked has the exceptions), and the next Begin runs an empty transaction that adds the
// partition and ends with A's outcome.
//
// The coordinator does not tell a restarted process where its predecessor's completed transaction
// wrote. If the session found the lost markers one topic at a time, a transaction would fail for each
// topic. So the writer announces all topics that are queued behind a check, and reports those that a
// rejected transaction did not reach. A loop's ID also starts with the topics that the netclient's loops
// have written to. One Begin then repairs them all.
//
// # What is inferred
//
// A client never sees a marker without reading the log. These are all the places where the repair concludes that
// one is written, each with its assumption and the code of Kafka 4.4 that it rests on. "Except" names a case in
// docs/internals/marker-repair.md. internal/testkit/mutant/markerrepair.go makes each of them too bold.
//
// Two facts recur. The coordinator drops a marker only if its own metadata shows no leader
// (TransactionMarkerChannelManager.addTxnMarkersToBrokerQueue). And a leader accepts a *late write*: it does not
// verify a batch or offsets whose transaction is still open in its log (UnifiedLog.hasOngoingTransaction), even if
// a timeout, a takeover or an operator has ended that transaction long ago.
//
//  1. tryAdmit: there was no disruption since A's write, so there was no outage. An outage around the session's own
//     EndTxn would still fail its next request. That does not hold for an abort at an unknown time, so an entry
//     that isUntimed is always checked. Except "The client does not notice the outage".
//  2. Txn.Accepted: the leader has accepted B's write, so A's marker no longer matters. That does not hold for a late
//     write, so one of a replaced session does not count, and admitChecked lets no timed-out B join a lost commit.
//     Session.AddPartitions counts as a write.
//  3. settle: for 20 s, the leader epoch has not changed and the connection to the group's coordinator has held. The
//     marker may still be waiting then, since the coordinator retries it forever. So a partition that lacks a replica
//     is checked, and an ID's last transaction stays in the ledger. Except "The client does not notice the outage".
//  4. applyCoordinator and entriesPrecedeInitialize: the transaction is complete, so no marker can be dropped any more.
//     Only a Prepare state is sent again after a failover (TransactionStateManager.loadTransactionsForTxnTopicPartition),
//     and InitProducerId fails until it is over. A transaction that Close could not abort is not complete.
//  5. checkPartitions: the coordinator's broker does not know the topic, so it is deleted. That broker knew it when it
//     added the partition (KafkaApis.handleAddPartitionsToTxnRequest), and its metadata does not go backward.
//  6. checkPartitions: the leader epoch has advanced less than twice since A's write. Every change of the leader bumps
//     it, to and from none too (PartitionRegistration.merge). Except "The coordinator's metadata lags".
//  7. survey.rulesOut: A's first batch is from one of the last two leader epochs. Later batches may be late writes. If
//     the last stable offset is at A's first record, A is open, whatever the epochs say.
//  8. survey.isStablePast: the last stable offset is past A, or past all old records. Retention moves it past an open
//     transaction too (UnifiedLog.maybeIncrementFirstUnstableOffset), so for the ledger's own entries it counts only
//     if the producers cannot be listed. Except "Retention deletes the first record".
//  9. surveys: what one ID's survey rules out holds for all IDs during that leader epoch, by 6.
//  10. transactionOf: the producer's open transaction starts after A's record, or has a later epoch or sequence number.
//     If it starts at A's record, it is A even so, and B has written behind it.
//  11. markerCheck.confirm: a marker shows nothing about a later transaction, which therefore takes over the entry. That
//     includes the predecessor of a session that takes its ID back.
//  12. checkGroup: A's offsets are not pending, or the group has them. Only a marker clears pending offsets
//     (OffsetMetadataManager.fetchOffsets). A successor does not know A's offsets, so it lists the producers instead.
//     Except "A successor does not see pending offsets".
//  13. inherit and visitLocked: the ledger has the markers of the ID's last transaction, or has looked for them in a
//     topic. A replaced session does not enter those of its open transaction, so the takeover does. A write without
//     the topic's metadata covers only its own partition.
//  14. isLikelyLost: another producer's transaction is the likelier cause, unless a broker was unreachable, a
//     partition had no leader, or the coordinator has listed it for the predecessor. Except "The client does not notice the outage".
//  15. repaired: nothing. The marker of an empty transaction is expected like any other.
//  16. findBlocked and forgetRepeated: no transaction stays open for a second, or another process has repeated a dead
//     member's commit at the same leader epochs, by 6. Except "The writer is gone".
//  17. giveUp and forgetUnchecked: no broker runs an affected release, or one that works does not respond to the check.
//     Except "A broker rejects or ignores the check".
//  18. Handle.Confirm: 4 and 6, at the coordinator's broker. A partition that the writer registers only because it
//     expects a record needs no entry, since its marker ends nothing.
//  19. findMarker in txnsession: the next marker after A's witness is A's. Before TV2 it could be B's, so 6 must hold.
//
// # Rejected alternatives
//
//   - DescribeProducers after every transaction would cost a request per leader, and needs READ on the
//     output.
//   - An empty transaction after every broken connection would bump epochs and abort transactions on
//     clusters that have lost nothing.
//   - A successor could repeat the ID's last outcome, whatever it is. But the outage that loses A's
//     commit marker usually aborts B too, and repeating that abort would erase A's records.
//
// # Locks
//
// A ledger's turn is held across the requests of a check or repair. A session acquires it after its own
// slot, so the watcher, which has the turn first, never waits for a slot: see [Session.IfIdle].
//
// A session may hold its mutex while it calls a method that takes no context. The ledger therefore never
// calls a [Session] while it holds its own mutex.
//
// # Files
//
//	ledger.go            what a netclient remembers of a transactional ID, and its locks
//	table.go             which markers the ID still expects
//	entry.go             what it knows about each
//	session.go           what a session calls between transactions, and what the ledger calls back
//	txn.go               where a transaction has written
//	admit.go             whether it may write there
//	confirm.go           whether it may register a partition first
//	predecessor.go       the markers of the ID's previous owner
//	check.go             whether an expected marker is missing
//	checkpartitions.go   the same in a topic
//	checkgroups.go       the same in a group's offsets
//	whose.go             which transaction is open there, and its outcome
//	requests.go          the requests of a check
//	silence.go           when to stop waiting for them
//	repair.go            WriteTxnMarkers and the empty transaction
//	watcher.go           checks and repairs for idle sessions, and the states of an entry
//	orphans.go           the same for the dead members of a loop
//
// # Removing the repair
//
// The repair is needed only as long as the affected releases are supported. To remove it, delete this
// directory, txnsession/lostmarker.go, and orphans.go in internal/loop/sources and
// txnloop/internal/group. Then delete what the compiler reports:
//
//	txnsession/session.go             the fields ledger and confirmation
//	txnsession/transaction.go         the fields ledger and foundAborted
//	txnsession/initialize.go          openLedger, Hold
//	txnsession/initialize_request.go  BeforeInitRetry
//	txnsession/owner.go               Observe
//	txnsession/begin.go               trackWrites
//	txnsession/begin_recover.go       BeforeBegin
//	txnsession/work_participant.go    admitPartition, Accepted, WroteAt
//	txnsession/work_partitions.go     admitPartition, Accepted; admitAndAdd becomes Lane.Do
//	txnsession/offsets.go             ledgerOffsets, admit, Accepted; admitAndAdd becomes Lane.Do
//	txnsession/work_register.go       confirmMarkers, suspectsMarker
//	txnsession/end_finish.go          expectMarkersLocked, confirmation
//	txnsession/pool_idle.go           Repairing
//	txnsession/inside.go              LedgerEnv, PredecessorWrote, AnnounceWrite, DroppedWrite, SuspectsMarker
//	outbox                            PredecessorWrote
//	internal/txn/writer               AnnounceWrite, DroppedWrite, SuspectsMarker
//	shareconsumer                     adoptOrphans
//	txnloop/internal/group            adoptOrphans
//
// The same bug is the reason for outages.go, affected.go and losesMarkers in internal/kafka/transport, and for
// internal/share/claimlog/lostmarker.go. They do not depend on this package.
// txnsession/offsets_delayed.go uses affected.go.
package markerrepair
