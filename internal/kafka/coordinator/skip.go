package coordinator

import "github.com/ktxn/ktxn/internal/kafka/transport"

// RetriedAbortMaySkipEpoch reports whether a coordinator with these versions may bump the epoch twice when it has to
// retry an abort of its own. That is true of every Kafka release on a cluster without TV2, but not of Redpanda.
//
// Such a coordinator bumps the epoch in memory before it stores the abort. If that write fails, it first unblocks the
// transaction, and only then notes that the epoch has been bumped. A scan for timeouts, or an InitProducerId, that comes
// between those two steps bumps the epoch again. The note stays until the abort is stored, so there is no third bump.
//
// Package owner needs its rules for a skipped epoch as long as either this or [transport.Client.AbortMaySkipEpoch] can
// be true.
func RetriedAbortMaySkipEpoch(v *transport.NodeVersions) bool {
	return v.Feature("transaction.version") < 2 && !v.TakeoverBumpsOnce()
}
