package txnsession

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/transport"
)

const opPartitions = "add partitions"

type partition struct {
	topic string
	part  int32
}

// adding gathers the partitions of a transaction under old rules, so that
// callers at the same time share one AddPartitionsToTxn. The session's mu
// guards it.
type adding struct {
	known   map[partition]bool         // the coordinator has answered 0
	waiting map[partition][]chan error // not sent yet
	running bool
}

// AddPartitions adds partitions to the open transaction. This module's
// producers do this by themselves; use it if you send Produce requests in
// another way. Below transaction.version 2 it sends AddPartitionsToTxn. From
// version 2 on the first Produce to a partition adds it, so AddPartitions only
// notes that the transaction has work and needs an end; if you then write
// nothing, Commit is refused ([IsNotCommitted]) and you must abort. Without
// partitions it does nothing.
//
// Legal in StateInTransaction. If ctx ends after the request was sent, that goes
// on, and Commit waits for its answer: call AddPartitions again before you write.
// An authorization or topic error makes the transaction abortable.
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
	t.worked = true
	markers := s.markers
	s.mu.Unlock()
	if err := markers.Wait(ctx, t.ctx); err != nil {
		return s.fail(opPartitions, isNeverSent, false, err)
	}
	if t.newRules() {
		return nil
	}
	all := make([]partition, 0, n)
	for topic, parts := range partitions {
		for _, p := range parts {
			all = append(all, partition{topic, p})
		}
	}
	for _, w := range s.enqueue(t, all...) {
		select {
		case err := <-w:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return s.fail(opPartitions, 0, true, context.Cause(ctx))
		}
	}
	return nil
}

// register makes one partition known to the coordinator under old rules. The
// end of the transaction is an answer too.
func (s *Session) register(ctx context.Context, t *transaction, topic string, part int32) error {
	select {
	case err := <-s.enqueue(t, partition{topic, part})[0]:
		return err
	case <-ctx.Done():
		return s.fail("own", 0, true, context.Cause(ctx))
	}
}

// enqueue puts partitions into the next AddPartitionsToTxn, and returns where the
// answer of each goes. The request is bound to the transaction and not to a caller:
// a context ends a wait, and what the coordinator has applied stays known.
func (s *Session) enqueue(t *transaction, all ...partition) (answers []chan error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.adding == nil {
		t.adding = &adding{known: make(map[partition]bool), waiting: make(map[partition][]chan error)}
	}
	a := t.adding
	for _, p := range all {
		answer := make(chan error, 1)
		answers = append(answers, answer)
		switch {
		case a.known[p]:
			answer <- nil
		case t.stage == stageEnded, s.closeBegun:
			answer <- s.stateErrorLocked(opPartitions)
		default:
			a.waiting[p] = append(a.waiting[p], answer)
		}
	}
	if len(a.waiting) > 0 && !a.running {
		a.running = true
		t.calls++ // an end waits for it
		s.work.Go(func() { s.addLoop(t, a) })
	}
	return answers
}

func (s *Session) addLoop(t *transaction, a *adding) {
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

		errs := s.addBatch(t, batch)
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

// addBatch sends one AddPartitionsToTxn and returns the error of each partition. A partition
// that was added before stays added whatever becomes of this request.
func (s *Session) addBatch(t *transaction, batch map[partition][]chan error) map[partition]error {
	var refused map[partition]error
	began := time.Now()
	err := s.do(t.ctx, t, &work{
		op: opPartitions, key: int16(kmsg.AddPartitionsToTxn),
		send: func(ctx context.Context) transport.Result {
			if err := t.takeTurn(ctx); err != nil {
				return transport.Result{Err: err}
			}
			defer func() { <-t.turn }()
			res := s.lane.Do(ctx, transport.Call{
				Target:     transport.TxnCoordinator(s.id),
				MaxVersion: 3, // 4 is for brokers
				Give: func(r transport.Result) bool {
					return r.Code == kerr.UnknownTopicOrPartition.Code && time.Since(began) > topicBound
				},
				New:  func() kmsg.Request { return s.addPartitionsRequest(t, batch) },
				Code: func(r kmsg.Response) (int16, string) { return addPartitionsCode(r, len(batch)) },
			})
			if res.Err == nil {
				s.noteRegistered(t, res)
			}
			return res
		},
		explain: func(res transport.Result) (why error) {
			if t.ctx.Err() != nil {
				return fmt.Errorf("the transaction ended before the partition was added: %w", res.Err)
			}
			refused, why = refusedPartitions(res)
			return why
		},
		interrupted: func(ctx context.Context, _ transport.Result) bool { return ctx.Err() != nil }, // the transaction is over
	})
	errs := make(map[partition]error, len(batch))
	for p := range batch {
		errs[p] = err
		if e, ok := errors.AsType[*Error](err); ok && refused[p] != nil {
			own := *e
			own.Err = refused[p]
			errs[p] = &own
		}
	}
	return errs
}

func (s *Session) addPartitionsRequest(t *transaction, batch map[partition][]chan error) kmsg.Request {
	req := kmsg.NewPtrAddPartitionsToTxnRequest()
	req.TransactionalID = s.id
	req.ProducerID, req.ProducerEpoch = t.ident.id, t.ident.epoch
	topics := make(map[string][]int32)
	for p := range batch {
		topics[p.topic] = append(topics[p.topic], p.part)
	}
	for topic, parts := range topics {
		rt := kmsg.NewAddPartitionsToTxnRequestTopic()
		rt.Topic, rt.Partitions = topic, parts
		req.Topics = append(req.Topics, rt)
	}
	return req
}

// refusedPartitions returns why single partitions were refused, and why the others of the
// request were not added either.
func refusedPartitions(res transport.Result) (refused map[partition]error, why error) {
	refused, why = make(map[partition]error), res.Err
	resp, ok := res.Resp.(*kmsg.AddPartitionsToTxnResponse)
	if !ok {
		return refused, why
	}
	for _, rt := range resp.Topics {
		for _, rp := range rt.Partitions {
			if rp.ErrorCode == 0 || rp.ErrorCode == kerr.OperationNotAttempted.Code {
				continue
			}
			err := fmt.Errorf("partition %d of topic %q: %w", rp.Partition, rt.Topic, kerr.ErrorForCode(rp.ErrorCode))
			refused[partition{rt.Topic, rp.Partition}] = err
			if rp.ErrorCode == res.Code {
				why = err
			}
		}
	}
	return refused, why
}

// addPartitionsCode picks the code that decides: the broker adds all
// partitions or none, and marks the innocent with OPERATION_NOT_ATTEMPTED.
func addPartitionsCode(r kmsg.Response, asked int) (int16, string) {
	var worst int16
	answered := 0
	for _, rt := range r.(*kmsg.AddPartitionsToTxnResponse).Topics {
		answered += len(rt.Partitions)
		for _, rp := range rt.Partitions {
			worst = transport.WorseCode(int16(kmsg.AddPartitionsToTxn), worst, rp.ErrorCode)
		}
	}
	return transport.CheckComplete(worst, "", answered, asked)
}
