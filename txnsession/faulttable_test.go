package txnsession_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faulttable"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/tier"
)

// TestFaultTable is the table of request by fault, under TV0 and TV2: what the call
// returns, what state it leaves, what may be called next, and whether the reported
// outcome is what others see.
func TestFaultTable(t *testing.T) {
	for _, txnVersion := range []int16{2, 0} {
		t.Run(fmt.Sprintf("transaction.version %d", txnVersion), func(t *testing.T) {
			table(t, txnVersion, func() *bench { return fakeBench(txnVersion) }, nil)
		})
	}
}

// TestFaultTableCapped is the part of the table that goes over the network, where the
// user's version caps force the pre-TV2 protocol on a TV2 cluster.
func TestFaultTableCapped(t *testing.T) {
	caps := kversion.Stable()
	caps.SetMaxKeyVersion(int16(kmsg.Produce), 11)
	table(t, 0, func() *bench { return cappedBench(kgo.MaxVersions(caps)) }, func(sc *scenario, f fault) bool {
		// Sessions do not query a version that the caps already determine.
		return f.row == nil && sc.key != kmsg.ApiVersions && !(f.down && sc.key == kmsg.InitProducerID)
	})
}

// TestFaultTableOnKafka is a part of the table on real brokers, with TV0 and TV2.
func TestFaultTableOnKafka(t *testing.T) {
	for _, b := range testkit.Backends {
		if b.Kafka == nil {
			continue
		}
		t.Run(b.Name, func(t *testing.T) {
			c := kafkatest.Shared(t, *b.Kafka)
			txnVersion := int16(2)
			if b.TV0 {
				txnVersion = 0
			}
			table(t, txnVersion, func() *bench {
				b := benchOn(t, c.Seeds(), txnVersion)
				b.real = true
				b.before30 = !c.Spec().Has(kafkatest.DescribeTransactions)
				return b
			}, partForReal)
		})
	}
}

// TestFaultTableIsComplete fails for a request that the retry table knows and
// no scenario sends, and for a row without a cell.
func TestFaultTableIsComplete(t *testing.T) {
	// What other packages send.
	notOfSessions := map[int16]string{
		int16(kmsg.ListOffsets): "producers and the claim log",

		// The fault table of shareconsumer.
		wire.AddShareAcksToTxnKey:       "AddShareAcksToTxn of KIP-1310",
		wire.TxnShareAcknowledgeKey:     "TxnShareAcknowledge of KIP-1289",
		int16(kmsg.ShareGroupHeartbeat): "share consumers",
		int16(kmsg.ShareFetch):          "share consumers",
		int16(kmsg.ShareAcknowledge):    "share consumers",
	}
	faults := make(map[*scenario][]fault)
	for _, sc := range scenarios {
		faults[sc] = faultsOf(sc)
	}
	for _, row := range transport.Rows() {
		if _, ok := notOfSessions[row.Key]; ok {
			continue
		}
		name := fmt.Sprintf("%s, code %d, rest %t", kmsg.NameForKey(row.Key), row.Code, row.Rest)
		for _, txnVersion := range []int16{2, 0} {
			sent, returned := false, false
			for _, sc := range scenarios {
				if int16(sc.key) != row.Key || !sc.under(txnVersion) {
					continue
				}
				sent = true
				for _, f := range faults[sc] {
					returned = returned || f.row != nil && *f.row == row
				}
			}
			onlyTV0 := row.Key == int16(kmsg.AddPartitionsToTxn) || row.Key == int16(kmsg.AddOffsetsToTxn) ||
				row.Key == int16(kmsg.DescribeProducers)
			assert.Equal(t, txnVersion < 2 || !onlyTV0, sent, "a scenario sends it under TV%d: %s", txnVersion, name)
			assert.Equal(t, sent, returned, "a cell returns it under TV%d: %s", txnVersion, name)
		}
	}
}

func fastBackoff(int) time.Duration { return time.Millisecond }

// table runs the scenarios of a transaction version against their faults, or
// those that only picks, and then verifies the results.
func table(t *testing.T, txnVersion int16, newBench func() *bench, only func(*scenario, fault) bool) {
	t.Helper()
	b := newBench()
	var cells []faulttable.Cell
	for _, sc := range scenarios {
		if !sc.under(txnVersion) {
			continue
		}
		for _, f := range faultsOf(sc) {
			if only == nil || only(sc, f) {
				cells = append(cells, faulttable.Cell{
					Key: sc.key, Scenario: sc.name, Fault: f.name, Run: func(t *testing.T) { newCell(t, b, sc, f).run() },
				})
			}
		}
	}
	if !b.real {
		cells = tier.Cells(cells)
	}
	faulttable.Run(t, 8, cells)
	if !t.Failed() {
		b.verify(t)
	}
}
