package txnsession

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/statemachine"
)

const opPartitions = "add partitions"

// adding batches the partitions of a pre-TV2 transaction, so that concurrent callers
// share one AddPartitionsToTxn. The session's mu guards it.
type adding struct {
	t       *transaction
	known   map[partition]bool         // the partitions that the coordinator has added
	waiting map[partition][]chan error // the partitions of the next request, with a result channel for each caller
	running bool                       // a goroutine is in run
}

// AddPartitions adds partitions to the open transaction. This module's producers
// do this automatically; use it if you send Produce requests in another way.
// Before transaction version 2 (TV2) it sends AddPartitionsToTxn. Under TV2 the
// first Produce to a partition adds it, so AddPartitions only records that the
// transaction has work and needs an EndTxn; if you then write nothing, Commit is
// rejected ([IsNotCommitted]) and you must abort. Without partitions it does
// nothing.
//
// Legal in StateInTransaction. If ctx is canceled after the request was sent, the
// request continues and Commit waits for its response: call AddPartitions again
// before you write. An authorization or topic error makes the transaction
// abortable.
func (s *Session) AddPartitions(ctx context.Context, partitions map[string][]int32) error {
	n := 0
	for _, parts := range partitions {
		n += len(parts)
	}
	t, err := s.enter(ctx, opPartitions, statemachine.CallAddPartitions, func(*transaction) bool { return false })
	if err != nil {
		return err
	}
	defer t.leave()
	if n == 0 {
		return nil
	}
	s.mu.Lock()
	t.hasWork = true
	t.hasOutsideWork = true
	markers := s.markers
	s.mu.Unlock()
	if err := markers.Wait(ctx, t.ctx); err != nil {
		return s.newError(opPartitions, isNeverSent, false, err)
	}
	all := make([]partition, 0, n)
	for topic, parts := range partitions {
		for _, p := range parts {
			all = append(all, partition{Topic: topic, Index: p})
		}
	}
	for _, key := range all {
		if err := t.admitPartition(ctx, opPartitions, key, false); err != nil {
			return err
		}
		if t.tv2() {
			t.ledger.Accepted(key) // the session does not see the writes
		}
	}
	if t.tv2() {
		return nil
	}
	results := t.enqueue(all...)
	for i, result := range results {
		select {
		case err := <-result:
			if err != nil {
				return err
			}
			t.ledger.Accepted(all[i])
		case <-ctx.Done():
			return s.newError(opPartitions, 0, true, context.Cause(ctx))
		}
	}
	return nil
}

// register adds one partition to a pre-TV2 transaction. It also returns if the
// transaction ends.
func (t *transaction) register(ctx context.Context, key partition) error {
	results := t.enqueue(key)
	select {
	case err := <-results[0]:
		return err
	case <-ctx.Done():
		return t.s.newError("own", 0, true, context.Cause(ctx))
	}
}

// enqueue adds partitions to the next AddPartitionsToTxn and returns a result channel for
// each. The request belongs to the transaction, so canceling a caller's context only
// stops its wait, and the result is still recorded.
func (t *transaction) enqueue(all ...partition) (results []chan error) {
	s := t.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.adding == nil {
		t.adding = &adding{t: t, known: make(map[partition]bool), waiting: make(map[partition][]chan error)}
	}
	a := t.adding
	for _, p := range all {
		result := make(chan error, 1)
		results = append(results, result)
		switch {
		case a.known[p]:
			result <- nil
		case t.stage == stageEnded, s.closeBegun:
			result <- s.stateErrorLocked(opPartitions)
		default:
			a.waiting[p] = append(a.waiting[p], result)
		}
	}
	if len(a.waiting) > 0 && !a.running {
		a.running = true
		t.calls++ // Commit and Abort wait for run
		s.work.Go(a.run)
	}
	return results
}

// run sends batches until no partition is waiting.
func (a *adding) run() {
	t, s := a.t, a.t.s
	defer t.leave()
	for {
		s.mu.Lock()
		batch := a.waiting
		if len(batch) == 0 {
			a.running = false
			s.mu.Unlock()
			return
		}
		a.waiting = make(map[partition][]chan error)
		s.mu.Unlock()

		errs := a.send(batch)
		s.mu.Lock()
		for p, waits := range batch {
			if errs[p] == nil {
				a.known[p] = true
			}
			for _, w := range waits {
				w <- errs[p]
			}
		}
		s.mu.Unlock()
	}
}

// send sends one AddPartitionsToTxn and returns the error of each partition. A
// partition that was added before stays added even if this request fails.
func (a *adding) send(batch map[partition][]chan error) map[partition]error {
	t, s := a.t, a.t.s
	var rejected map[partition]error
	began := time.Now()
	err := s.sendWork(t.ctx, t, &work{
		op:  opPartitions,
		key: int16(kmsg.AddPartitionsToTxn),
		send: func(ctx context.Context) transport.Result {
			if err := t.takeTurn(ctx); err != nil {
				return transport.Result{Err: err}
			}
			defer func() { <-t.turn }()
			keys := slices.AppendSeq(make([]partition, 0, len(batch)), maps.Keys(batch))
			res := t.admitAndAdd(ctx, coordinator.AddPartitions(s.id, t.ident, keys, began), nil, keys...)
			if res.Err == nil {
				t.recordRegistered(res)
			}
			return res
		},
		explain: func(res transport.Result) (why error) {
			if t.ctx.Err() != nil {
				return fmt.Errorf("the transaction ended before the partition was added: %w", res.Err)
			}
			rejected, why = rejectedPartitions(res)
			return why
		},
		isInterrupted: func(ctx context.Context, _ transport.Result) bool { return ctx.Err() != nil }, // the transaction is over
	})
	errs := make(map[partition]error, len(batch))
	for p := range batch {
		errs[p] = err
		if e, ok := errors.AsType[*Error](err); ok && rejected[p] != nil {
			own := *e
			own.Err = rejected[p]
			errs[p] = &own
		}
	}
	return errs
}

// rejectedPartitions returns the error of each rejected partition, and the error to report
// for the other partitions in the request.
func rejectedPartitions(res transport.Result) (rejected map[partition]error, why error) {
	rejected = make(map[partition]error)
	why = res.Err
	resp, ok := res.Resp.(*kmsg.AddPartitionsToTxnResponse)
	if !ok {
		return rejected, why
	}
	for _, rt := range resp.Topics {
		for _, rp := range rt.Partitions {
			if rp.ErrorCode == 0 || rp.ErrorCode == kerr.OperationNotAttempted.Code {
				continue
			}
			err := transport.DeniedID(kerr.ErrorForCode(rp.ErrorCode), kmsg.ACLOperationWrite, "")
			err = fmt.Errorf("partition %d of topic %q: %w", rp.Partition, rt.Topic, transport.DeniedTopic(err, kmsg.ACLOperationWrite, rt.Topic))
			rejected[partition{Topic: rt.Topic, Index: rp.Partition}] = err
			if rp.ErrorCode == res.Code {
				why = err
			}
		}
	}
	return rejected, why
}
