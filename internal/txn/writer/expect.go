package writer

import (
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/txnsession"
)

// Expect announces that the writer's next transaction will probably write to partition 0 of topic after its other
// records, as with a claim or a receipt. If that transaction registers partitions, it includes this one, which
// saves the coordinator a replicated write. If the record never comes, the partition gets only a marker.
//
// A transaction is the writer's next until its first record is produced.
func (w *Writer) Expect(topic string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.expected = topic
}

// addExpected adds the expected partition to those of a registration. It never causes one, because that would cost
// output on one leader a round trip.
//
// Txn.Own is left to the first record, since it can wait for a leader or fail the transaction. The session screens
// the partition like any other, and a marker that ends no records needs no entry in the ledger.
func (tx *transaction) addExpected(leaders coordinator.Leaders) {
	if tx.expected == "" || tx.err != nil || len(leaders) == 0 {
		return
	}
	t := tx.w.topic(tx.expected)
	isKnown := t.useCachedMetadata(tx.w)
	if !isKnown || len(t.metadata.Partitions) == 0 {
		return
	}
	p := t.partitionIn(tx, 0)
	if p.registration != unregistered || p.lastReq != nil || p.paused {
		return
	}
	if txn, ok := tx.txn.(*txnsession.Txn); ok {
		door.Of(txn).AnnounceWrite(t.name) // or the session would not know that a predecessor's marker may be lost there
	}
	leaders[p.key()] = t.metadata.Partitions[0].Leader
}
