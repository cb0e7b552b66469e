package writer

import (
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

// A transaction is wide if its new partitions have more than one leader. Adding them one leader at a time would
// cost two round trips and two replicated writes for each. So the session registers them in one request, and all
// leaders are written to concurrently. txnsession/work_register.go says which partitions it leaves out.
//
// Nothing waits to see whether a transaction becomes wide. Partitions that get their first record during a step
// share the next one.

// registration is how a partition joins a TV2 transaction.
type registration uint8

const (
	unregistered registration = iota
	registered
	implicit // its first Produce adds it
)

// No response says when a leader has verified a partition: that of the Produce comes a replicated write
// later. So the writes only get a head start on the next step, of half as long as the registration took.
// If that is too short, a leader backs off, which costs no more than maxHeadStart.
const (
	minHeadStart = 500 * time.Microsecond
	maxHeadStart = 20 * time.Millisecond
)

// mayRegister reports whether p has yet to send its first batch, and has got as far as own.
func (p *partition) mayRegister(own ownership) bool {
	return p.registration == unregistered && p.lastReq == nil && p.own >= own && p.sink != nil && !p.paused
}

// isWide reports whether the partitions that may be registered have several leaders.
func (tx *transaction) isWide(own ownership) bool {
	return tx.spansLeaders(tx.recentPartitions(), func(p *partition) bool { return p.mayRegister(own) })
}

// SpansLeaders reports whether the open transaction runs under TV2 and has records for more than one leader.
func (w *Writer) SpansLeaders() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.tx != nil && w.tx.spansLeaders(w.tx.partitions, func(p *partition) bool { return p.sink != nil })
}

func (tx *transaction) spansLeaders(partitions []*partition, counts func(*partition) bool) bool {
	if !tx.tv2 || tx.err != nil || len(tx.w.sinks) < 2 {
		return false
	}
	var first *sink
	for _, p := range partitions {
		switch {
		case !counts(p):
		case first == nil:
			first = p.sink
		case first != p.sink:
			return true
		}
	}
	return false
}

// recentPartitions omits the leading partitions that can no longer be registered, so that a large transaction does
// not scan them for every request.
func (tx *transaction) recentPartitions() []*partition {
	for n := &tx.news; n.old < len(tx.partitions); n.old++ {
		if p := tx.partitions[n.old]; p.registration == unregistered && p.lastReq == nil {
			return tx.partitions[n.old:]
		}
	}
	return nil
}

// registerIfWide begins stepRegistering if the transaction is wide, and no other step or hold is in the way.
func (tx *transaction) registerIfWide() {
	if n := &tx.news; n.step == stepIdle && n.holds == 0 && tx.isWide(owned) {
		n.setStep(stepRegistering)
		go tx.register()
	}
}

// register runs stepRegistering. mu is not held.
func (tx *transaction) register() {
	w, n := tx.w, &tx.news
	result := w.session.Register(tx.ctx, tx.txn, tx.unregisteredLeaders)
	w.mu.Lock()
	defer w.unlockAndSend()
	n.setStep(stepIdle)
	if tx.err != nil {
		return
	}
	before := n.unverified
	for _, p := range tx.recentPartitions() {
		switch result.Partitions[p.key()] {
		case coordinator.Registered:
			p.registration = registered
			n.unverified++
		case coordinator.LeftOut:
			p.registration = implicit
		case coordinator.Suspect:
			p.registration = implicit
			if p.own == owned {
				p.queueOwn(p.topicID)
			}
		}
	}
	if n.unverified > before {
		n.headStart = min(max(result.Took/2, minHeadStart), maxHeadStart)
		tx.setStepFor(stepVerifying, n.headStart)
	}
	w.sendAll()
}

// unregisteredLeaders returns the partitions that may be registered now. mu is not held.
func (tx *transaction) unregisteredLeaders() coordinator.Leaders {
	tx.w.mu.Lock()
	defer tx.w.mu.Unlock()
	leaders := make(coordinator.Leaders)
	for _, p := range tx.recentPartitions() {
		if p.mayRegister(owned) {
			leaders[p.key()] = p.sink.node
		}
	}
	tx.addExpected(leaders)
	return leaders
}

func (p *partition) key() coordinator.Partition {
	return coordinator.Partition{Topic: p.topic.name, Index: p.id}
}
