package netclient

import "github.com/ktxn/ktxn/internal/kafka/transport"

// Capability names a feature that only some clusters support.
type Capability string

// Capabilities accepted by [Client.Supports].
const (
	// TransactionsV2 is transaction version 2 (TV2, KIP-890): Produce adds
	// partitions to the transaction implicitly, and the epoch is bumped after
	// every transaction.
	TransactionsV2 Capability = transport.CapTransactionsV2
	// TwoPhaseCommit allows transactions that never time out (KIP-939,
	// InitProducerId v6). It may still be disabled in the broker's
	// configuration.
	TwoPhaseCommit Capability = transport.CapTwoPhaseCommit
	// KeepPrepared lets a new owner of the transactional ID keep the open
	// transaction (KIP-939).
	KeepPrepared Capability = transport.CapKeepPrepared
	// TxnHeartbeat aborts a transaction when its heartbeats stop (KIP-1309).
	TxnHeartbeat Capability = transport.CapTxnHeartbeat
	// TxnShareAcks commits share group acknowledgements as part of a
	// transaction (KIP-1289).
	TxnShareAcks Capability = transport.CapTxnShareAcks
	// ShareGroups is support for share groups (KIP-932; share.version 1).
	ShareGroups Capability = transport.CapShareGroups
)
