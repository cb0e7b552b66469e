// Package repairtest has a randomized test that the repair of lost markers does no harm on a cluster
// that loses none. It uses only the public API, on txntest inside testing/synctest.
//
// Each seed draws a cluster, the application's ACLs and a script of transactions, takeovers and faults.
// Afterward, consumers must see exactly the records and offsets whose Commit succeeded, and no call
// may have stalled. An application that may read its topics must not have seen a repair or ErrLostMarker.
//
// KTXN_SEEDS sets the number of seeds. KTXN_SEED repeats one, and logs its whole script and all requests:
//
//	KTXN_SEEDS=5000 go test ./txnsession/internal/repairtest
//	KTXN_SEED=42 go test ./txnsession/internal/repairtest -count=20
package repairtest
