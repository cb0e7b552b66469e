// Package txntest runs an in-process Kafka cluster for tests. It extends kfake
// with features that no released broker has yet.
//
//	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "orders"), txntest.KIP939())
//	nc, err := cluster.NewClient()
//
// Any Kafka client can connect to ListenAddrs. For franz-go clients, use Opts.
//
// # Additions to kfake
//
//	KIP939   InitProducerId v6: Enable2Pc, KeepPreparedTxn
//	KIP1289  TxnShareAcknowledge, AddShareAcksToTxn
//	KIP1309  InitProducerId v7: a session timeout; TxnHeartbeat
//
// Each KIP is disabled unless you pass its option. The cluster advertises it in
// ApiVersions with API keys and finalized features that no real broker uses and
// that netclient recognizes. [OldNode] disables them on one node.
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
//
// Consumer groups have Kafka's session and rebalance timeouts, static members
// included. Deleting a topic drops its committed and pending offsets.
//
// A marker decides a producer's offsets in every group that Kafka would store in
// the same partition of __consumer_offsets. That topic exists only if you create
// it, with 50 partitions. It has no records, but DescribeProducers and
// WriteTxnMarkers then work on the groups' pending offsets, its leaders are the
// groups' coordinators, and OffsetFetch reports unstable offsets by partition
// rather than by group.
//
// A partition that you reassign (AlterPartitionAssignments) has those replicas in
// sync whose nodes are up. Below min.insync.replicas it rejects records, and its
// transactions stay in PrepareCommit or PrepareAbort.
//
// kfake handles everything else: records, groups, ACLs, SASL, storage.
//
// txntest's own state is in memory only. A cluster restarted on the same
// kfake.DataDir retains records, transactional IDs with their epochs, and open
// transactions. It loses the outcomes of the last transactions (a repeated
// EndTxn is fenced, whereas Kafka repeats its response), the new owner of a
// prepared transaction, sessions, timeouts and staged acknowledgements.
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
package txntest
