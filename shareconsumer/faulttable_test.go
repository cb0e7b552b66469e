package shareconsumer_test

import (
	"testing"
	"testing/synctest"

	"github.com/ktxn/ktxn/internal/testkit/faulttable"
	"github.com/ktxn/ktxn/internal/testkit/tier"
	"github.com/ktxn/ktxn/txntest"
)

// Each request of a share consumer meets each fault. The test checks what the caller
// sees, whether the request took effect, what becomes of the share session and the
// membership, and that the consumer continues.
func TestFaultTable(t *testing.T) {
	embeddedTable(t, plainScenarios, func(fault) bool { return true })
}

// As TestFaultTable, for the requests of KIP-1289. The test also checks the session's
// state, which calls are legal then, and in the end the committed output.
func TestFaultTableOfTransactions(t *testing.T) {
	t.Run("locks held", func(t *testing.T) {
		embeddedTable(t, txnScenarios, func(fault) bool { return true }, txntest.KIP1289(txntest.LocksHeld))
	})
	// Injected error codes never reach the code in which the modes differ.
	t.Run("locks expire", func(t *testing.T) {
		embeddedTable(t, txnScenarios, fault.reachesBroker, txntest.KIP1289(txntest.LocksExpire))
	})
}

// The part of TestFaultTable in which the broker gets the request, but not as it was
// sent.
func TestFaultTableOnKafka(t *testing.T) {
	b := kafkaCluster(t)
	cells := cellsOf(plainScenarios, fault.reachesBroker, func(t *testing.T, sc *scenario, f fault) { newCell(t, b, sc, f).run() })
	b.topics(t, len(cells))
	faulttable.Run(t, 24, cells)
	if !t.Failed() {
		b.validate(t)
	}
}

// embeddedTable runs each cell on its own cluster in a synctest bubble. In real time, a starved
// broker can see a member's new share session before it notices that the old connection
// closed, and then keeps the old session's records locked.
func embeddedTable(t *testing.T, of []*scenario, only func(fault) bool, opts ...txntest.Opt) {
	t.Helper()
	cells := cellsOf(of, only, func(t *testing.T, sc *scenario, f fault) {
		synctest.Test(t, func(t *testing.T) {
			b := embeddedCluster(t, opts...)
			b.topics(t, 1)
			newCell(t, b, sc, f).run()
			b.validate(t)
		})
	})
	faulttable.Run(t, 2, tier.Cells(cells))
}

// cellsOf returns a cell for each scenario and each of its faults that only selects.
func cellsOf(of []*scenario, only func(fault) bool, run func(*testing.T, *scenario, fault)) (cells []faulttable.Cell) {
	for _, sc := range of {
		for _, f := range faultsOf(sc) {
			if only(f) {
				cells = append(cells, faulttable.Cell{Key: sc.key, Scenario: sc.name, Fault: f.name, Run: func(t *testing.T) { run(t, sc, f) }})
			}
		}
	}
	return cells
}
