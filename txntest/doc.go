// Package txntest runs an in-process Kafka cluster for tests. This cluster loses
// the response to a commit (error checks omitted):
//
//	cluster, err := txntest.Start(txntest.SeedTopics(1, "orders"))
//	defer cluster.Close()
//	nc, err := cluster.NewClient()
//	defer nc.Close()
//
//	lost := cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: -1, Action: txntest.CutAfter})
//	// Run your code with nc, and then check what it has committed.
//	records, err := cluster.ReadCommitted(ctx, "orders")
//	fmt.Println("responses lost:", lost.Hits())
//
// To test only a txnloop handler, [github.com/ktxn/ktxn/txnloop/txnlooptest] is
// simpler, and can do without a cluster. The [testing guide] covers both
// packages.
//
// In a test function, [NewCluster] replaces Start and Close. Any Kafka client
// can connect to [Cluster.ListenAddrs]. For franz-go clients, use
// [Cluster.Opts].
//
// # Control
//
// [Cluster.Inject] injects faults into requests, and [Cluster.Requests] counts
// requests. [Cluster.StallMarkers], [Cluster.MoveLeader],
// [Cluster.MoveCoordinator], [Cluster.KillNode], [Cluster.RestartNode],
// [Cluster.FreezeNode], [Cluster.WakeNode], [Cluster.SetEpoch],
// [Cluster.TakeOffline], [Cluster.TakeGroupOffline],
// [Cluster.LoseShareState] and [Cluster.Advance] trigger events that a test
// would otherwise have to wait for. [Cluster.SetFetchQuota] throttles a client's
// fetches; quotas set with AlterClientQuotas are only stored.
//
// A Cluster is safe for concurrent use.
//
// # Additions to kfake
//
// The cluster is franz-go's kfake, corrected and extended. The [reference] has the
// details of killed clients, compaction, fetches and consumer groups.
//
// Where kfake's transaction coordinator differs from Kafka's, txntest corrects
// the responses: the Prepare* and Complete* states, repeated and conflicting
// EndTxn requests, recovery with a stale epoch, and transaction timeouts. As in
// Kafka, a record is rejected if it has no key and the topic is compacted, or
// if its timestamp is more than an hour in the future.
//
// txntest implements share group acquisition locks. They follow the group's
// configuration (share.record.lock.duration.ms, share.delivery.count.limit,
// share.renew.acknowledge.enable) and expire on the clock that
// [Cluster.Advance] moves. A cluster that emulates an older Kafka
// (kfake.MaxVersions) does not support settings added in later releases.
// Like Kafka, txntest delivers fewer records at a time near the delivery limit,
// and stalls a read_committed group behind 2,000 aborted records in a row.
//
// Kafka stores each group's offsets in one partition of __consumer_offsets. As
// in Kafka, a transaction marker commits or aborts a producer's pending offsets
// in all groups that share such a partition. The topic itself exists only if you
// create it, with 50 partitions. It holds no records, but creating it has three
// effects:
//
//   - DescribeProducers and WriteTxnMarkers work on the groups' pending offsets.
//   - The leaders of its partitions are the groups' coordinators.
//   - OffsetFetch reports unstable offsets by partition rather than by group.
//
// After you reassign a partition (AlterPartitionAssignments), its in-sync
// replicas are those whose nodes are up. Below min.insync.replicas, the
// partition rejects records, and its transactions stay in PrepareCommit or
// PrepareAbort.
//
// kfake handles everything else: records, groups, ACLs, SASL, storage.
//
// txntest's own state is in memory only. A cluster restarted on the same
// kfake.DataDir retains records, transactional IDs with their epochs, and open
// transactions. It loses the outcomes of the last transactions (a repeated
// EndTxn is fenced, whereas Kafka repeats its response), the new owner of a
// prepared transaction, sessions, timeouts and staged acknowledgements.
// Records that compaction has removed are back until the next cleaning, and
// log.cleaner.backoff.ms has the value from [KfakeOpts], or else its default.
//
// # Unreleased KIPs
//
// The cluster also has features that no released broker has yet:
//
//	KIP939   InitProducerId v6: Enable2Pc, KeepPreparedTxn
//	KIP1289  TxnShareAcknowledge, AddShareAcksToTxn
//	KIP1309  InitProducerId v7: a session timeout; TxnHeartbeat
//
// Each KIP is disabled unless you pass its option. The cluster advertises it in
// ApiVersions with API keys and finalized features that no real broker uses and
// that netclient recognizes. [OldNode] disables them on one node.
//
// [testing guide]: https://github.com/ktxn/ktxn/blob/main/docs/testing-your-code.md
// [reference]: https://github.com/ktxn/ktxn/blob/main/docs/reference/txntest.md
package txntest
