// Package repairsim runs random scripts that test the repair of lost markers. It uses ktxn only through its
// public API, on txntest inside testing/synctest.
//
// Each seed draws a cluster, the application's ACLs and a script of transactions, takeovers and faults.
// Afterward, consumers must see exactly the records and offsets whose Commit succeeded, and no call
// may have stalled.
//
// On a cluster that loses no marker, that shows that the repair is harmless. An application that may read its
// topics must not have seen a repair or ErrLostMarker either.
//
// With [Config.LosesMarkers], it shows that the repair is complete. Every lost marker must be repaired, unless
// it is one of the cases in docs/internals/marker-repair.md: see cases.go. The seed's log then names the case.
//
// KTXN_SEEDS runs that many fresh seeds. KTXN_SEED repeats one, and logs its whole script and all requests:
//
//	KTXN_SEEDS=5000 go test ./txnsession/internal/repairtest -timeout 1h
//	KTXN_SEED=42 go test ./txnsession/internal/repairtest -run Complete -count=20
package repairsim
