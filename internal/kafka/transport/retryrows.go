package transport

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// Reasons that many requests share.
const (
	whyBusy      = "the previous transaction is still completing"
	whyTemporary = "transient broker error"
	whyVersion   = "the broker does not support this version"
	whyMapping   = "the producer ID is stale: there is another owner, or the coordinator no longer has the transactional ID"
	whyClosed    = "the transaction is no longer open"
	whyAbort     = "the broker requires an abort"
	whyNoRecord  = "the broker has no state for the producer"
	whyRest      = "unexpected; the transaction can still be aborted"
	whyUnlisted  = "unexpected"
	whyDisk      = "the leader's disk failed; another replica will take over, but this node will not report that"
	whyOldEpoch  = "the client's leader epoch is stale"
	whyNodeEpoch = "the node's leader epoch is stale"
	whyNoTopic   = "not authorized to access the topic"
	whyNoWrite   = "missing WRITE ACL on the transactional ID"
	whyInvalid   = "the request is invalid"
	whyMoved     = "the coordinator moved"
	whyLoading   = "the coordinator is loading its state"
)

// writes returns the rows for requests that a coordinator appends to its log. These errors
// can occur even though the append succeeded or still will: after a timeout, if too few
// replicas acknowledged it, or if the coordinator lost its leadership or cache before
// responding.
func writes() []Row {
	return slices.Concat(
		maybeApplied(ClassRetriable, "the coordinator is loading its state, possibly after the append", kerr.CoordinatorLoadInProgress),
		maybeApplied(ClassRefresh, "there is no coordinator, or its append was not acknowledged", kerr.CoordinatorNotAvailable),
		maybeApplied(ClassRefresh, "the coordinator moved, possibly after the append", kerr.NotCoordinator, kerr.TransactionCoordinatorFenced),
		maybeApplied(ClassRetriable, "the broker may or may not have applied the request", kerr.UnknownServerError, kerr.RequestTimedOut, kerr.NetworkException),
	)
}

// reads returns the rows for read-only coordinator requests.
func reads() []Row {
	return slices.Concat(
		on(ClassRetriable, whyLoading, kerr.CoordinatorLoadInProgress),
		on(ClassRefresh, "no coordinator is available", kerr.CoordinatorNotAvailable),
		on(ClassRefresh, whyMoved, kerr.NotCoordinator, kerr.TransactionCoordinatorFenced),
		on(ClassRetriable, whyTemporary, kerr.UnknownServerError, kerr.RequestTimedOut, kerr.NetworkException),
	)
}

// fenced returns the rows for a stale producer ID and epoch.
func fenced(reason string) []Row {
	return on(ClassFenced, reason, kerr.InvalidProducerEpoch, kerr.ProducerFenced)
}

func version() []Row { return on(ClassUnsupported, whyVersion, kerr.UnsupportedVersion) }

// rejected returns the rows for a producer that may no longer add to this transaction, or
// to any.
func rejected(whyFenced string) []Row {
	return slices.Concat(
		fenced(whyFenced),
		on(ClassFatal, whyMapping, kerr.InvalidProducerIDMapping),
		on(ClassDenied, whyNoWrite, kerr.TransactionalIDAuthorizationFailed),
		on(ClassAbortable, whyClosed, kerr.InvalidTxnState),
		on(ClassAbortable, whyAbort, kerr.TransactionAbortable),
	)
}

// register returns the rows for requests that add partitions or offsets to a transaction.
func register() []Row {
	return slices.Concat(
		writes(), version(),
		on(ClassRetriable, whyBusy, kerr.ConcurrentTransactions),
		rejected("another owner has the transactional ID, or the coordinator ended the transaction"),
		on(ClassAbortable, whyNoRecord, kerr.UnknownProducerID),
		on(ClassAbortable, "not authorized to access a topic", kerr.TopicAuthorizationFailed),
		on(ClassAbortable, "missing READ ACL on the group", kerr.GroupAuthorizationFailed),
		rest(ClassAbortable, whyRest),
	)
}

// members returns the rows for a client that is not a current member of the group.
func members() []Row {
	return on(ClassAbortable, "the group rejected the member or its epoch",
		kerr.IllegalGeneration, kerr.UnknownMemberID, kerr.RebalanceInProgress, kerr.FencedInstanceID,
		kerr.FencedMemberEpoch, kerr.StaleMemberEpoch, kerr.GroupIDNotFound)
}

// leaders returns the rows for a node that is not the partition leader.
func leaders() []Row {
	return slices.Concat(
		on(ClassRefresh, "the partition currently has no leader", kerr.LeaderNotAvailable),
		on(ClassRefresh, "the leader moved", kerr.NotLeaderForPartition),
		on(ClassRefresh, "the node does not have the partition", kerr.UnknownTopicOrPartition),
		on(ClassRefresh, "the topic was recreated, or its ID is not known yet", kerr.UnknownTopicID, kerr.InconsistentTopicID),
	)
}

// leaderReads returns the rows for read-only requests to a partition leader.
func leaderReads() []Row {
	return slices.Concat(
		leaders(), version(),
		on(ClassRetriable, whyTemporary, kerr.UnknownServerError, kerr.RequestTimedOut, kerr.NetworkException),
		on(ClassRefresh, whyDisk, kerr.KafkaStorageError),
		on(ClassRetriable, "the leader is not ready", kerr.ReplicaNotAvailable, kerr.OffsetNotAvailable),
		on(ClassRefresh, whyOldEpoch, kerr.FencedLeaderEpoch),
		on(ClassRetriable, whyNodeEpoch, kerr.UnknownLeaderEpoch),
		on(ClassDenied, whyNoTopic, kerr.TopicAuthorizationFailed),
	)
}

// shareSession returns the rows for errors that affect a whole share session.
func shareSession() []Row {
	return slices.Concat(
		version(),
		on(ClassLost, "the broker no longer has the share session or its locks; the client opens a new session", kerr.ShareSessionNotFound),
		on(ClassLost, "the broker expects a different epoch; the client opens a new session and retains its locks", kerr.InvalidShareSessionEpoch),
		on(ClassRetriable, "the broker has reached its share session limit (group.share.max.share.sessions)", kerr.ShareSessionLimitReached),
		on(ClassDenied, "missing READ ACL on the group", kerr.GroupAuthorizationFailed),
		on(ClassFatal, whyInvalid, kerr.InvalidRequest, kerr.InvalidGroupID),
	)
}

// shareTopic returns the rows for errors that affect one share-partition.
func shareTopic() []Row {
	return slices.Concat(
		leaders(),
		on(ClassRefresh, whyOldEpoch, kerr.FencedLeaderEpoch),
		on(ClassRetriable, whyNodeEpoch, kerr.UnknownLeaderEpoch),
		on(ClassRetriable, "the share-partition is not ready, or its state cannot be written now", kerr.UnknownServerError,
			kerr.CoordinatorLoadInProgress, kerr.CoordinatorNotAvailable, kerr.NotCoordinator, kerr.FencedStateEpoch),
		on(ClassRetriable, whyTemporary, kerr.RequestTimedOut, kerr.NetworkException),
		on(ClassRefresh, whyDisk, kerr.KafkaStorageError),
		on(ClassDenied, whyNoTopic, kerr.TopicAuthorizationFailed),
	)
}

// tables holds the rows of each request.
var tables = [][]Row{
	rows(keyProduce,
		leaders(), version(),
		on(ClassRefresh, "the leader has no matching listener", kerr.ListenerNotFound),
		on(ClassNone, "the batch was already written", kerr.DuplicateSequenceNumber),
		on(ClassRetriable, "too few replicas, not written", kerr.NotEnoughReplicas),
		maybeApplied(ClassRetriable, "too few replicas after the append", kerr.NotEnoughReplicasAfterAppend),
		maybeApplied(ClassRetriable, "the append was not acknowledged", kerr.RequestTimedOut, kerr.NetworkException),
		on(ClassRefresh, whyDisk, kerr.KafkaStorageError),
		on(ClassRetriable, "the leader epoch of the client or the node is stale", kerr.FencedLeaderEpoch, kerr.UnknownLeaderEpoch),
		on(ClassRetriable, whyBusy, kerr.ConcurrentTransactions),
		on(ClassRetriable, "the leader is temporarily unable to register the partition with the coordinator",
			kerr.CoordinatorLoadInProgress, kerr.CoordinatorNotAvailable, kerr.NotCoordinator),
		on(ClassRetriable, "over quota", kerr.ThrottlingQuotaExceeded),
		on(ClassAbortable, "an earlier batch is missing", kerr.OutOfOrderSequenceNumber),
		on(ClassAbortable, "the epoch differs from the last marker's; recovery determines whether the producer is fenced", kerr.InvalidProducerEpoch),
		on(ClassAbortable, whyClosed, kerr.InvalidTxnState),
		on(ClassAbortable, whyNoRecord, kerr.UnknownProducerID),
		on(ClassAbortable, whyAbort, kerr.TransactionAbortable),
		on(ClassAbortable, "the batch is too large", kerr.MessageTooLarge, kerr.RecordListTooLarge),
		on(ClassAbortable, "the broker rejected the records",
			kerr.InvalidRecord, kerr.CorruptMessage, kerr.InvalidTimestamp, kerr.PolicyViolation,
			kerr.UnsupportedForMessageFormat, kerr.UnsupportedCompressionType, kerr.InvalidRequiredAcks),
		on(ClassAbortable, "the topic name is invalid", kerr.InvalidTopicException),
		on(ClassAbortable, "not authorized to access the topic, or missing WRITE ACL on the transactional ID",
			kerr.TopicAuthorizationFailed, kerr.ClusterAuthorizationFailed, kerr.TransactionalIDAuthorizationFailed),
		on(ClassFatal, whyMapping, kerr.InvalidProducerIDMapping),
		on(ClassFenced, "another owner has the transactional ID", kerr.ProducerFenced),
		maybeApplied(ClassAbortable, "the broker may or may not have applied the request", kerr.UnknownServerError),
		restMaybeApplied(ClassAbortable, whyRest),
	),
	rows(keyFetch,
		leaderReads(),
		on(ClassRetriable, "the broker no longer has the fetch session", kerr.FetchSessionIDNotFound, kerr.InvalidFetchSessionEpoch, kerr.FetchSessionTopicIDError),
		on(ClassRetriable, "the batch was corrupted in transit", kerr.CorruptMessage),
		on(ClassUnknown, "the offset was deleted or does not exist yet", kerr.OffsetOutOfRange),
		rest(ClassUnknown, whyUnlisted),
	),
	rows(keyListOffsets, leaderReads(), rest(ClassUnknown, whyUnlisted)),
	rows(keyMetadata,
		version(),
		on(ClassRetriable, "the topic does not exist (yet); records fail after kgo.UnknownTopicRetries", kerr.UnknownTopicOrPartition, kerr.UnknownTopicID),
		on(ClassRetriable, "the topic has no leaders yet", kerr.LeaderNotAvailable),
		on(ClassRetriable, "the leader has no matching listener", kerr.ListenerNotFound),
		on(ClassRetriable, "a replica is not ready, but only the leader matters", kerr.ReplicaNotAvailable),
		on(ClassRetriable, "the client bootstraps again from its seed brokers", kerr.RebootstrapRequired),
		on(ClassRetriable, whyTemporary, kerr.UnknownServerError, kerr.RequestTimedOut, kerr.NetworkException),
		on(ClassDenied, whyNoTopic, kerr.TopicAuthorizationFailed, kerr.ClusterAuthorizationFailed),
		on(ClassFatal, "the topic name is invalid", kerr.InvalidTopicException),
		rest(ClassUnknown, whyUnlisted),
	),
	rows(keyFindCoordinator,
		version(),
		on(ClassRetriable, "there is no coordinator yet, as when a cluster is first used", kerr.CoordinatorNotAvailable),
		on(ClassRetriable, whyLoading, kerr.CoordinatorLoadInProgress),
		on(ClassRetriable, "the broker does not know the coordinator yet", kerr.NotCoordinator),
		on(ClassRetriable, whyTemporary, kerr.UnknownServerError, kerr.RequestTimedOut, kerr.NetworkException),
		on(ClassDenied, "missing DESCRIBE ACL on the transactional ID", kerr.TransactionalIDAuthorizationFailed),
		on(ClassDenied, "missing DESCRIBE ACL on the group", kerr.GroupAuthorizationFailed),
		on(ClassDenied, "not authorized to access the cluster", kerr.ClusterAuthorizationFailed),
		on(ClassFatal, "the ID is invalid", kerr.InvalidRequest, kerr.InvalidGroupID),
		rest(ClassUnknown, whyUnlisted),
	),
	rows(keyAPIVersions,
		version(),
		on(ClassRetriable, whyTemporary, kerr.UnknownServerError, kerr.RequestTimedOut, kerr.NetworkException),
		on(ClassRetriable, "another node has the address now", kerr.RebootstrapRequired),
		on(ClassDenied, "the broker rejected the credentials or the mechanism", kerr.SaslAuthenticationFailed, kerr.UnsupportedSaslMechanism, kerr.IllegalSaslState),
		on(ClassFatal, "the broker rejected the client's name or version", kerr.InvalidRequest),
		rest(ClassUnknown, whyUnlisted),
	),
	rows(keyInitProducerID,
		writes(),
		on(ClassRetriable, "the previous transaction is still completing, as is normal after taking over an open one", kerr.ConcurrentTransactions),
		fenced("the session's producer ID and epoch are stale"),
		on(ClassFatal, whyMapping, kerr.InvalidProducerIDMapping),
		on(ClassFatal, "the timeout exceeds the broker's transaction.max.timeout.ms", kerr.InvalidTransactionTimeout),
		on(ClassDenied, "missing WRITE ACL on the transactional ID, or two-phase commit is not authorized or not enabled", kerr.TransactionalIDAuthorizationFailed),
		on(ClassDenied, "not authorized to access the cluster", kerr.ClusterAuthorizationFailed),
		on(ClassUnsupported, "the broker does not support this version, or does not keep prepared transactions", kerr.UnsupportedVersion),
		on(ClassFatal, whyInvalid, kerr.InvalidRequest),
		on(ClassAbortable, whyAbort, kerr.TransactionAbortable),
		restMaybeApplied(ClassUnknown, "the code does not indicate whether the epoch was bumped"),
	),
	rows(keyAddPartitionsToTxn,
		register(),
		on(ClassRetriable, "the coordinator does not know the topic yet; the caller limits how long to retry", kerr.UnknownTopicOrPartition),
		on(ClassAbortable, "another partition of the request was rejected", kerr.OperationNotAttempted),
	),
	rows(keyAddOffsetsToTxn,
		register(),
		on(ClassAbortable, "the group ID is invalid", kerr.InvalidGroupID),
	),
	rows(keyTxnOffsetCommit,
		register(), members(),
		on(ClassRetriable, "the group coordinator does not know the topic yet; the caller limits how long to retry", kerr.UnknownTopicOrPartition),
		on(ClassRefresh, "the topic was recreated, or its ID is not known yet; the caller limits how long to retry", kerr.UnknownTopicID),
		on(ClassAbortable, "the offsets or their metadata are too large", kerr.OffsetMetadataTooLarge, kerr.InvalidCommitOffsetSize),
		on(ClassAbortable, "the group ID is invalid", kerr.InvalidGroupID),
	),
	rows(keyEndTxn,
		writes(), version(),
		on(ClassRetriable, whyBusy, kerr.ConcurrentTransactions),
		on(ClassAbortable, "this request changed nothing: the transaction is not open, or ended with the opposite outcome", kerr.InvalidTxnState),
		fenced("there is a newer epoch; the code does not indicate whether this transaction was committed or aborted before"),
		on(ClassFatal, whyMapping, kerr.InvalidProducerIDMapping),
		on(ClassDenied, whyNoWrite, kerr.TransactionalIDAuthorizationFailed),
		on(ClassFatal, whyInvalid, kerr.InvalidRequest),
		on(ClassAbortable, whyAbort, kerr.TransactionAbortable),
		on(ClassAbortable, whyNoRecord, kerr.UnknownProducerID),
		restMaybeApplied(ClassUnknown, "the code does not indicate whether the transaction ended"),
	),
	rows(wire.TxnHeartbeatKey,
		reads(), version(),
		on(ClassRetriable, whyBusy, kerr.ConcurrentTransactions),
		rejected("another owner has the transactional ID, or the session timed out"),
		rest(ClassUnknown, whyUnlisted),
	),
	rows(wire.AddShareAcksToTxnKey, register(), members()),
	rows(wire.TxnShareAcknowledgeKey,
		leaders(), members(), version(),
		maybeApplied(ClassRetriable, "the broker may or may not have applied the request", kerr.UnknownServerError, kerr.RequestTimedOut, kerr.NetworkException),
		on(ClassRetriable, whyBusy, kerr.ConcurrentTransactions),
		on(ClassRetriable, "the leader is loading its state", kerr.CoordinatorLoadInProgress),
		on(ClassAbortable, "the leader could not register with the coordinator: nothing is staged", kerr.CoordinatorNotAvailable, kerr.NotCoordinator),
		on(ClassAbortable, "this member does not hold the record's lock, or the record is already acknowledged", kerr.InvalidRecordState),
		rejected("another owner has the transactional ID, or the coordinator ended the transaction"),
		on(ClassAbortable, "not authorized to access the group or a topic", kerr.GroupAuthorizationFailed, kerr.TopicAuthorizationFailed),
		rest(ClassAbortable, whyRest),
	),
	rows(keyShareGroupHeartbeat,
		reads(), version(),
		on(ClassLost, "the group does not know the member, or expects a different epoch; the member rejoins",
			kerr.UnknownMemberID, kerr.FencedMemberEpoch, kerr.GroupIDNotFound),
		on(ClassDenied, "missing READ ACL on the group, or missing DESCRIBE ACL on a topic", kerr.GroupAuthorizationFailed, kerr.TopicAuthorizationFailed),
		on(ClassDenied, "the group is full (group.share.max.size)", kerr.GroupMaxSizeReached),
		on(ClassFatal, whyInvalid, kerr.InvalidRequest, kerr.InvalidGroupID),
		rest(ClassUnknown, whyUnlisted),
	),
	rows(keyShareFetch, shareSession(), shareTopic(),
		on(ClassRetriable, "the group has no start offset in the partition yet", kerr.OffsetNotAvailable),
		on(ClassUnknown, "a batch is corrupt", kerr.CorruptMessage),
		rest(ClassUnknown, whyUnlisted),
	),
	rows(keyShareAcknowledge, shareSession(), shareTopic(),
		on(ClassUnknown, "this member does not hold a record's lock, or the record is already acknowledged", kerr.InvalidRecordState),
		rest(ClassUnknown, whyUnlisted),
	),
	rows(keyDescribeTransactions,
		reads(), version(),
		on(ClassUnknown, "the coordinator no longer has the transactional ID; only the markers can show the outcome", kerr.TransactionalIDNotFound),
		on(ClassDenied, "missing DESCRIBE ACL on the transactional ID", kerr.TransactionalIDAuthorizationFailed),
		rest(ClassUnknown, whyUnlisted),
	),
	rows(keyListTransactions,
		version(),
		on(ClassRetriable, "the broker is still loading its transaction state", kerr.CoordinatorLoadInProgress),
		// The request goes to every broker, so there is no coordinator to look up.
		on(ClassRetriable, "the broker's coordinator is not running now", kerr.CoordinatorNotAvailable, kerr.NotCoordinator),
		on(ClassRetriable, whyTemporary, kerr.UnknownServerError, kerr.RequestTimedOut, kerr.NetworkException),
		on(ClassDenied, "not authorized to access the cluster", kerr.ClusterAuthorizationFailed),
		rest(ClassUnknown, whyUnlisted),
	),
	rows(keyDescribeProducers, leaderReads(), rest(ClassUnknown, whyUnlisted)),
}
