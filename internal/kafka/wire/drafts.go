package wire

// This file holds all provisional numbers for drafts: protocol additions from KIPs that no
// Kafka release has numbered yet. When Kafka assigns a number, change it here; the library,
// txntest and the tests all use these definitions.

// API keys. They are far above Kafka's own, so a broker that does not know them rejects the
// requests instead of mistaking them for others.
const (
	AddShareAcksToTxnKey   = 1083 // KIP-1310
	TxnShareAcknowledgeKey = 1093 // KIP-1289
	TxnHeartbeatKey        = 1095 // KIP-1309
)

// Versions of InitProducerId that have new fields.
const (
	// TwoPhaseCommitVersion has Enable2Pc and KeepPreparedTxn (KIP-939). Kafka 4.4.0
	// offers it if unstable.api.versions.enable is set.
	TwoPhaseCommitVersion = 6
	// SessionTimeoutVersion has TransactionSessionTimeoutMillis (KIP-1309).
	SessionTimeoutVersion = 7
	// MaxInitProducerIDVersion is the highest that this package can write and read.
	MaxInitProducerIDVersion = SessionTimeoutVersion
)

// Proof describes what every broker must advertise before a draft is used: a finalized
// feature and the draft's API keys. Keys alone are not enough: Kafka may assign the same
// number to another request, and brokers would misinterpret ours.
type Proof struct {
	Feature  string
	MinLevel int16            // the minimum level of Feature
	Keys     map[string]int16 // by the name of the request
}

// The proofs of the drafts. Only txntest advertises these features.
var (
	// KeepPreparedProof: InitProducerId keeps a prepared transaction (KIP-939). Kafka
	// supports the version but rejects the flag.
	KeepPreparedProof = Proof{Feature: "ktxn.txn.2pc", MinLevel: 1}
	// TxnHeartbeatProof: transactions are aborted when heartbeats stop (KIP-1309).
	TxnHeartbeatProof = Proof{Feature: "ktxn.txn.heartbeat", MinLevel: 1, Keys: map[string]int16{
		"TxnHeartbeat": TxnHeartbeatKey,
	}}
	// TxnShareAcksProof: transactions can include share group acknowledgements (KIP-1289,
	// KIP-1310).
	TxnShareAcksProof = Proof{Feature: "ktxn.share.txn", MinLevel: 1, Keys: map[string]int16{
		"AddShareAcksToTxn":   AddShareAcksToTxnKey,
		"TxnShareAcknowledge": TxnShareAcknowledgeKey,
	}}
	// ShareAcksHeldProof: records with staged acknowledgements stay locked until the
	// transaction ends, regardless of what happens to the lock, member or leader.
	ShareAcksHeldProof = Proof{Feature: "ktxn.share.txn.held", MinLevel: 1}
)
