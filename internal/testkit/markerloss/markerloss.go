// Package markerloss describes the markers that a txntest cluster has lost, so that a test can tell why
// consumers see the wrong records.
package markerloss

import "time"

// Loss is a transaction that has stayed open in a partition.
type Loss struct {
	Topic         string
	Partition     int32
	ProducerID    int64
	ProducerEpoch int16 // in its records
	HasLateBatch  bool  // the leader has accepted one after the loss

	Lost    Marker
	Decider Marker // the marker that has ended the transaction instead; zero while it is open
}

// Marker is the end of a transaction in a partition.
type Marker struct {
	TransactionalID string // empty for a client's WriteTxnMarkers
	Commit          bool
	At              time.Time
}

// IsOpen reports whether consumers still wait for the transaction.
func (l Loss) IsOpen() bool { return l.Decider.At.IsZero() }

// IsRepaired reports whether the transaction has got its own outcome.
func (l Loss) IsRepaired() bool { return !l.IsOpen() && l.Decider.Commit == l.Lost.Commit }
