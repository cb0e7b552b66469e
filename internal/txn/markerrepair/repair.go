package markerrepair

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// writeMarker sends WriteTxnMarkers, which needs ALTER on the cluster, and reports whether the marker
// is written. It carries the epoch of the records, so the leader rejects it once a later epoch has
// written. The caller holds the turn.
func (l *ledger) writeMarker(ctx context.Context, in partition, leader int32, p transport.Producer, txn ended) bool {
	if l.repair.mustBump {
		return false
	}
	res := l.w.tc.Lookup().Do(ctx, transport.Call{
		Target: transport.Node(leader),
		StopIf: func(transport.Result) bool { return true },
		New: func() kmsg.Request {
			m := kmsg.NewWriteTxnMarkersRequestMarker()
			m.ProducerID, m.ProducerEpoch = p.ProducerID, int16(p.ProducerEpoch)
			m.Committed = txn.verdict == Committed
			m.CoordinatorEpoch = max(p.CoordinatorEpoch, 0) // -1 before the producer's first marker
			m.Topics = []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: in.Topic, Partitions: []int32{in.Index}}}
			req := kmsg.NewPtrWriteTxnMarkersRequest()
			req.Markers = append(req.Markers, m)
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			for _, m := range r.(*kmsg.WriteTxnMarkersResponse).Markers {
				for _, rt := range m.Topics {
					for _, rp := range rt.Partitions {
						return rp.ErrorCode, ""
					}
				}
			}
			return kerr.UnknownServerError.Code, ""
		},
	})
	l.repair.mustBump = !txn.tv2 && res.NoResponse
	return res.Err == nil
}

// report logs a marker that was written again, and passes it to the retry hooks.
func (l *ledger) report(key partition, node int32, txn ended, how loss, inherited bool) {
	level := kgo.LogLevelWarn
	if how != lossCertain && inherited {
		level = kgo.LogLevelInfo // more likely another producer has a long transaction
	}
	text := "repaired a transaction marker that Kafka lost; no action is needed"
	err := fmt.Errorf("%w in %s", l.w.errLostMarker, key)
	if how != lossCertain {
		text = `repeated a transaction marker that Kafka may have lost; no action is needed unless consumers stay blocked: then run "ktxn hanging"`
		err = fmt.Errorf("%w, or may be", err)
	}
	l.w.tc.Logger().Log(level, text,
		"transactional_id", l.id, "producer_id", txn.ident.ID, "producer_epoch", txn.ident.Epoch, "verdict", txn.verdict.name(), "in", key.String())
	l.w.tc.Retried(transport.Retry{Key: int16(kmsg.WriteTxnMarkers), Node: node, Attempt: 1, Err: err})
}

// emptyTxn is a transaction without records that makes the coordinator write markers again. It bypasses
// the state machine, so that hooks and Outcome continue to describe the application's transactions.
type emptyTxn struct {
	s       Session
	ident   identity // the session's identity when the transaction began
	tv2     bool
	verdict Verdict                // the outcome to repeat
	added   map[partition]expected // the entries whose partitions and groups the coordinator has added
}

// emptyGrace is how long the end of an empty transaction outlasts the caller's context. If a commit is
// left open, its timeout aborts the records that it was meant to commit.
const emptyGrace = 2 * time.Second

// canRepeat reports whether an empty transaction may include the marker's partition or group.
//
// Suppose that the partition is below min.insync.replicas, and blocked only because another producer's marker waits
// for that. The coordinator would retry this one too, and the ID could begin no transaction, even one that writes
// elsewhere. Reading the setting needs another ACL, so all replicas must be in sync, unless the marker is
// certainly lost or the ID is waiting to write there anyway.
func (e expected) canRepeat() bool {
	switch {
	case e.verdict == Unknown:
		return false
	case e.loss == lossPossible:
		return e.wanted || !e.found.lacksReplica
	}
	return e.loss == lossCertain
}

// repairable returns the entries with verdict v whose markers an empty transaction of the producer ID may repeat.
func (l *ledger) repairable(producerID int64, v Verdict) map[partition]expected {
	l.mu.Lock()
	defer l.mu.Unlock()
	lost := make(map[partition]expected)
	for key, e := range l.markers.byKey {
		if e.canRepeat() && e.verdict == v && e.ident.ID == producerID {
			lost[key] = e
		}
	}
	return lost
}

// repairByEmpty repairs what the last check found lost. The caller holds the turn and the slot of h's
// session, which has no open transaction. After a failure the markers stay in the ledger.
func (l *ledger) repairByEmpty(ctx context.Context, h *Handle) {
	s := h.Session
	l.repairing.Store(true)
	defer func() { l.repairing.Store(l.repair.unfinished != nil) }()
	for _, v := range []Verdict{Committed, Aborted} {
		status := s.Status()
		held := status.Identity
		lost := l.repairable(held.ID, v)
		if len(lost) == 0 || !l.belongsTo(h) {
			continue
		}
		needsNewEpoch := status.MustInit || l.repair.mustBump || held.Epoch > coordinator.LastEpoch
		if needsNewEpoch {
			isBumped := l.bump(ctx, s, held)
			if !isBumped {
				return
			}
		}
		e := &emptyTxn{s: s, ident: s.Status().Identity, tv2: status.TV2, verdict: v, added: make(map[partition]expected)}
		if e.ident.ID != held.ID {
			return // no marker of a new producer ID affects the old one
		}
		opened := e.add(ctx, status.Lane, l.id, lost)
		if !opened {
			return
		}
		l.repair.unfinished = e
		graced, cancel := context.WithCancel(context.WithoutCancel(ctx))
		stop := context.AfterFunc(ctx, func() { time.AfterFunc(emptyGrace, cancel) })
		err := l.finishEmpty(graced)
		stop()
		cancel()
		if err != nil {
			return
		}
	}
}

// belongsTo reports whether h's session is the ledger's owner.
func (l *ledger) belongsTo(h *Handle) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.owner.is(h)
}

// bump bumps the epoch, so that no delayed request becomes part of the empty transaction. It reports whether it
// succeeded.
func (l *ledger) bump(ctx context.Context, s Session, held identity) bool {
	isBumped := s.Bump(ctx, held)
	if !isBumped {
		return false
	}
	l.repair.mustBump = false
	return true
}

// add adds the partitions and groups, and reports whether the coordinator may have opened the transaction.
// Kafka accepts both requests under TV2 as well.
func (e *emptyTxn) add(ctx context.Context, lane *transport.Lane, id string, lost map[partition]expected) (opened bool) {
	began := time.Now()
	opening := coordinator.Opening{From: began}
	isConfirmed := false
	send := func(call transport.Call, keys ...partition) {
		res := lane.Do(ctx, call)
		switch {
		case isConfirmed:
			// An earlier request has opened the transaction.
		case res.Err == nil:
			isConfirmed = true
			opening.By = time.Now()
		case res.NoResponse:
			opening.By = res.LostAt
		}
		opened = opened || res.Err == nil || res.NoResponse
		if res.NoResponse && !e.tv2 {
			e.s.RequireInit()
		}
		for _, key := range keys {
			if res.Err == nil {
				e.added[key] = lost[key]
			}
		}
	}
	var keys []partition
	for key := range lost {
		if key.IsGroup() {
			call := coordinator.AddOffsets(id, e.ident, key.Topic)
			call.WriteOnce = true
			send(call, key)
		} else {
			keys = append(keys, key)
		}
	}
	if len(keys) > 0 {
		send(coordinator.AddPartitions(id, e.ident, keys, began), keys...)
	}
	if opened && !e.tv2 {
		e.s.RecordOpening(e.ident, opening)
	}
	return opened
}

// finishEmpty ends the empty transaction, if one is open. The caller holds the turn.
//
// Until it succeeds, the ID must neither begin a transaction nor be initialized. Suppose that an empty
// commit has added its partition and is then interrupted. InitProducerId would abort it, and that abort
// marker would erase the very records that the repair was meant to commit.
func (l *ledger) finishEmpty(ctx context.Context) error {
	e := l.repair.unfinished
	if e == nil {
		return nil
	}
	call := coordinator.EndBeforeTV2(l.id, e.ident, e.verdict == Committed)
	if e.tv2 {
		call = coordinator.EndUnderTV2(l.id, e.ident, e.verdict == Committed)
	}
	res := l.w.tc.LaneOf(l.id).Do(ctx, call)
	mayArriveLate := res.NoResponse && !e.tv2 // and would then end the session's next transaction
	if res.Err != nil || mayArriveLate {
		e.s.RequireInit()
	}
	next := e.ident
	switch coordinator.ClassifyEnd(res, ctx.Err() != nil) {
	case coordinator.EndInconclusive:
		return fmt.Errorf("ending the empty transaction that repairs a lost marker: %w", res.Err)
	case coordinator.EndDone:
		if resp := res.Resp.(*kmsg.EndTxnResponse); resp.ProducerID >= 0 && resp.ProducerEpoch >= 0 {
			next = identity{ID: resp.ProducerID, Epoch: resp.ProducerEpoch}
		}
		e.s.RecordEnd()
		l.repaired(e)
	default:
		st, err := coordinator.DescribeConfirmed(ctx, l.w.tc, l.id)
		if err != nil && !coordinator.IsKafkaErr(err) {
			return err
		}
		now := st.Identity()
		if e.tv2 && verdictOf(st) != Unknown && e.ident.LeadsTo(now) {
			next = now
		}
		if next != e.ident && verdictOf(st) == e.verdict {
			l.repaired(e)
		} else if e.verdict == Committed && len(e.added) > 0 {
			l.w.tc.Logger().Log(kgo.LogLevelError, "the empty transaction that repairs a lost commit marker was not committed; committed records or offsets may have been aborted: "+
				`verify the output, and run "ktxn hanging" to see whether it is still blocked`,
				"transactional_id", l.id, "producer_id", e.ident.ID, "err", res.Err)
		}
	}
	l.repair.unfinished = nil
	e.s.Advance(e.ident, next)
	return nil
}

// repaired reports the markers of an empty transaction, and expects them: they can be lost too.
func (l *ledger) repaired(txn *emptyTxn) {
	for key, e := range txn.added {
		l.report(key, -1, e.ended, e.loss, e.inherited)
		e.leaderEpoch = e.found.leaderEpoch
		e.disruptions = e.found.disruptions
		e.loss = lossUnchecked
		e.since = time.Now()
		e.listed = true
		e.rewritten = true
		e.wanted = false
		e.isDormant = false
		l.mu.Lock()
		l.putLocked(key, e)
		l.mu.Unlock()
	}
}
