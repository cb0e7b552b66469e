package calltest_test

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// request is a set of records that a service commits together, or withdraws.
type request struct {
	*service
	run     transactor
	records []*kgo.Record
	depth   int // how many requests have led to this one
}

const maxRequestDepth = 2

func (v *service) newRequest(run transactor, depth int) *request {
	return &request{service: v, run: run, records: v.newRecords(v.intN(5), topics...), depth: depth}
}

// serve makes attempts until one commits, or the program withdraws the request.
func (r *request) serve(ctx context.Context) {
	a := r.newAttempt(r.records)
	used, err := r.try(ctx, a)
	if !isFunctionsOwn(err) {
		r.host.succeeds(fmt.Sprint("the transaction of ", valuesOf(r.records)), err)
		r.host.succeeds("producing", a.result())
		return
	}
	if txnsession.IsOutcomeUnknown(err) {
		r.Errorf("no retry allowed: %v", err)
	}
	r.host.did(fmt.Sprint("an attempt for ", valuesOf(r.records)), err)
	r.records = a.forRetry()
	r.seen.note("a record is left with a context that is done", slices.ContainsFunc(r.records, hasDeadContext))
	switch {
	case r.sometimes("withdraw a request", 4):
		r.withdraw(r.records)
	case r.sometimes("retry with the failed attempt's context", 2):
		r.serve(r.detach(used))
	default:
		r.serve(ctx)
	}
}

// try runs one transaction, and returns the context that its body had.
func (r *request) try(ctx context.Context, a *attempt) (used context.Context, err error) {
	ctx, cancel := context.WithCancel(ctx)
	r.Cleanup(cancel)
	if r.oneIn(2) {
		defer cancel()
	}
	err = catch(func() error {
		return r.run(ctx, func(ctx context.Context, s *txnsession.Session) error {
			used = ctx //nolint:fatcontext // the caller gets it; nothing nests
			a.write(ctx, s)
			r.startOthers(ctx)
			return r.decide(cancel)
		})
	})
	return used, err
}

// startOthers may start further requests with the context of this one's transaction.
func (r *request) startOthers(ctx context.Context) {
	if r.depth == maxRequestDepth {
		return
	}
	if r.sometimes("start a follow-up", 4) {
		r.running.Go(func() {
			r.think()
			r.newRequest(r.inPool(r.pool), r.depth+1).serve(r.detach(ctx))
		})
	}
	if r.sometimes("nest a transaction", 8) {
		r.newRequest(r.inPool(r.inner), maxRequestDepth).serve(r.derive(ctx))
	}
}

// decide ends the body of a transaction.
func (r *request) decide(cancel context.CancelFunc) error {
	switch {
	case r.oneIn(5):
		return errRollback
	case r.sometimes("the client disconnects", 8):
		cancel()
		return errRollback
	case r.sometimes("panic in a transaction", 12):
		panic(errPanic)
	}
	return nil
}

func hasDeadContext(r *kgo.Record) bool { return r.Context != nil && r.Context.Err() != nil }

func valuesOf(records []*kgo.Record) []string {
	var values []string
	for _, r := range records {
		values = append(values, string(r.Value))
	}
	return values
}
