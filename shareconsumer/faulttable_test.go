package shareconsumer_test

import (
	"testing"

	"github.com/ktxn/ktxn/internal/testkit/faulttable"
	"github.com/ktxn/ktxn/txntest"
)

// Each request of a share consumer meets each fault. The test checks what the caller
// sees, whether the request took effect, what becomes of the share session and the
// membership, and that the consumer continues.
func TestFaultTable(t *testing.T) {
	table(t, embeddedCluster(t), plainScenarios, func(fault) bool { return true })
}

// As TestFaultTable, for the requests of KIP-1289. The test also checks the session's
// state, which calls are legal then, and in the end the committed output.
func TestFaultTableOfTransactions(t *testing.T) {
	t.Run("locks held", func(t *testing.T) {
		table(t, embeddedCluster(t, txntest.KIP1289(txntest.LocksHeld)), txnScenarios, func(fault) bool { return true })
	})
	// Injected error codes never reach the code in which the modes differ.
	t.Run("locks expire", func(t *testing.T) {
		table(t, embeddedCluster(t, txntest.KIP1289(txntest.LocksExpire)), txnScenarios, fault.reachesBroker)
	})
}

// The part of TestFaultTable in which the broker gets the request, but not as it was
// sent.
func TestFaultTableOnKafka(t *testing.T) {
	table(t, kafkaCluster(t), plainScenarios, fault.reachesBroker)
}

// parallelCells is how many cells run at a time. They wait more than they work.
const parallelCells = 24

// table runs scenarios against the faults that only selects, then validates the cluster's
// records. It does not run in parallel with other tests.
func table(t *testing.T, b *sharedCluster, of []*scenario, only func(fault) bool) {
	t.Helper()
	var cells []faulttable.Cell
	for _, sc := range of {
		for _, f := range faultsOf(sc) {
			if only(f) {
				run := func(t *testing.T) { newCell(t, b, sc, f).run() }
				cells = append(cells, faulttable.Cell{Key: sc.key, Scenario: sc.name, Fault: f.name, Run: run})
			}
		}
	}
	b.topics(t, len(cells))
	faulttable.Run(t, parallelCells, cells)
	if !t.Failed() {
		b.validate(t)
	}
}
