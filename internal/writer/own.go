package writer

import (
	"errors"
	"slices"

	"github.com/ktxn/ktxn/txnsession"
)

// maxOwners limits the goroutines that call Txn.Own under the old rules, where the
// session adds the partitions of concurrent calls in one request. Under the new rules,
// all calls wait for the same, the markers of the last transaction, so there is one.
const maxOwners = 64

// askToOwn has the session add p to the transaction. That may wait for the markers of
// the last transaction and for the coordinator, so it happens in another goroutine,
// and batches fill up meanwhile.
func (p *partition) askToOwn(topicID [16]byte) {
	w := p.tx.w
	p.own, p.topicID = owning, topicID
	w.unowned = append(w.unowned, p)
	if w.owners == 0 || !p.tx.newRules && w.owners < maxOwners {
		w.owners++
		go w.ownPartitions()
	}
}

// ownCall is a call of Txn.Own, and its result.
type ownCall struct {
	p       *partition
	topicID [16]byte
	seq     int32
	err     error
}

// ownPartitions calls Txn.Own for partitions until none is left.
//
// Under the new rules, the results for all that wait take effect together. Otherwise some
// would be sent at once, and the others would have to wait for the answer to that request
// (TestNewPartitionsLeaveTogether).
func (w *Writer) ownPartitions() {
	calls := make([]ownCall, 0, 8)
	w.mu.Lock()
	for len(w.unowned) > 0 {
		p := popFirst(&w.unowned)
		call := ownCall{p: p, topicID: p.topicID}
		w.unlockAndSend()
		call.seq, call.err = p.tx.txn.Own(p.tx.ctx, p.topic.name, call.topicID, p.id)
		w.mu.Lock()
		calls = append(calls, call)
		if len(w.unowned) == 0 || !p.tx.newRules {
			w.ownReturned(calls)
			calls = calls[:0]
		}
	}
	w.owners--
	w.unlockAndSend()
}

// ownReturned takes the results of calls, and sends what has waited for them.
func (w *Writer) ownReturned(calls []ownCall) {
	due := false
	for _, call := range calls {
		p := call.p
		if call.err == nil && p.topicID != call.topicID { // see switchTopic
			w.unowned = append(w.unowned, p)
			continue
		}
		p.ownAnswered(call.seq, call.err)
		due = due || p.due()
	}
	if due {
		w.sendAll()
	}
}

// popFirst removes the first element of a queue. The room of the last one is used again, so
// that a queue which has one element at a time allocates only once.
func popFirst[T any](queue *[]*T) *T {
	q := *queue
	first := q[0]
	q[0], *queue = nil, q[1:]
	if len(q) == 1 {
		*queue = q[:0]
	}
	return first
}

// ownAnswered takes what Txn.Own has returned for p.
func (p *partition) ownAnswered(seq int32, err error) {
	if err != nil {
		select {
		case <-p.tx.gate:
			if errors.Is(err, txnsession.ErrState) { // the transaction fails or aborts for a reason of the session's
				p.tx.abort()
				return
			}
		default:
		}
		p.tx.fail(shortSessionError(err), false) // err names the partition
		return
	}
	p.own, p.nextSeq = owned, seq
	for _, b := range p.batches {
		if b.state == batchClosed && !b.numbered {
			p.number(b)
			p.tx.w.finish(b)
		}
	}
}

// switchTopic moves p to a topic that has replaced the one that p was added to the
// transaction with: the metadata may have been out of date when the transaction began.
// It returns false if it is too late for that, because the old topic may have a batch.
func (p *partition) switchTopic(topicID [16]byte) bool {
	if p.accepted || p.inflight > 0 {
		return false
	}
	if p.own == owning {
		p.topicID = topicID // ownPartitions sees the change and asks again
		return true
	}
	if slices.ContainsFunc(p.batches, func(b *batch) bool { return b.maybeSent }) {
		return false
	}
	for _, b := range p.batches {
		b.numbered = false
		if b.state == batchReady {
			b.state = batchClosed
		}
	}
	p.askToOwn(topicID)
	return true
}
