package coordinator

import "time"

// Leaders maps partitions to the nodes that lead them.
type Leaders map[Partition]int32

// Registration is the result of adding partitions to a TV2 transaction before they are written to.
type Registration struct {
	Partitions map[Partition]Standing
	Took       time.Duration // the duration of the request that succeeded
}

// Standing is what a registration has done with a partition.
type Standing uint8

// The standings.
const (
	// NotAttempted partitions may be part of the next registration.
	NotAttempted Standing = iota
	Registered
	// LeftOut partitions must be added by their first Produce.
	LeftOut
	// Suspect is like LeftOut, but the writer must first call Txn.Own again: an earlier marker may be lost,
	// or the transaction is being aborted.
	Suspect
)
