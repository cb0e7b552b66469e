package coordinator

import "time"

// Opening is the period, by the client's clock, in which the coordinator has opened a transaction, if it has.
// Before TV2, the start time that the coordinator reports is often all that tells this transaction from a successor's.
type Opening struct {
	From time.Time // when its first registration began
	By   time.Time // when a response first confirmed a registration, or else when the last one was lost
}
