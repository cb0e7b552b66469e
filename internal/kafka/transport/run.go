package transport

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/stack"
)

// run is the state of one Do.
type run struct {
	l    *Lane
	call Call
	res  Result

	lazy    *lazyClient // lane of the last attempt
	held    lease       // lease of the last attempt
	key     int16       // API key of the request, once one has been built
	lastErr error       // error of the last attempt that was to be retried
	streak  streak
	wait    WaitLog
	netErrs int // consecutive network errors
	moved   int // consecutive responses indicating a coordinator move
}

// failure describes a failed attempt.
type failure struct {
	code  int16 // 0: no response
	class Class
	err   error
	sent  bool // this attempt may have reached the broker
}

// attempt runs one attempt and reports whether Do should retry.
func (r *run) attempt(ctx context.Context) (again bool) {
	f := r.once(ctx)
	if f == nil {
		r.setOutcome(ClassNone, nil)
		r.wait.Over()
		return false
	}
	if ctx.Err() != nil && f.class.Retries() {
		return r.canceled(ctx, f.err)
	}
	r.setOutcome(f.class, f.err)
	if !f.class.Retries() {
		r.res.Err = r.nameACL(f.err)
		return false
	}
	if f.class == ClassRefresh && r.call.Target.kind == targetNode {
		return false // only the caller knows the partition, and can look up its leader
	}
	tries := r.streak.count(f.code)
	if err := r.streak.persistentError(f.err); err != nil {
		r.setOutcome(ClassifyPersistent(r.l.c.tableKey(r.key)), err)
		return false
	}
	if r.call.StopIf != nil && r.call.StopIf(r.res) {
		return false
	}
	r.lastErr = f.err
	if r.call.Target.isTxnCoordinator() {
		r.l.c.obstacles.retries.set(r.call.Target.id, fmt.Errorf("%s: %w", r.l.c.keyName(r.key), f.err))
	}
	r.wait.Failed(f.err, append(r.call.Target.keyvals(), "request", r.l.c.keyName(r.key), "broker", r.res.Node, "attempts", r.res.Attempts)...)
	delay := r.l.c.waitAfter(r.key, f.code, tries)
	r.l.c.Retried(Retry{
		Key: r.key, Node: r.res.Node, Attempt: r.res.Attempts,
		Backoff: delay, MaybeSent: f.sent, Err: f.err,
	})
	if err := sleepBeforeRetry(ctx, delay, r.l.done()); err != nil {
		if ctx.Err() != nil {
			return r.canceled(ctx, f.err)
		}
		r.setOutcome(ClassFatal, closedError(f.err))
		return false
	}
	return r.call.BeforeRetry == nil || r.call.BeforeRetry(ctx, r.res)
}

// setOutcome sets the class and the error that Do returns unless a later attempt replaces them.
func (r *run) setOutcome(class Class, err error) {
	r.res.Class = class
	r.res.Err = err
}

// noteMaybeApplied records that the broker may have applied an attempt without confirming it.
func (r *run) noteMaybeApplied() {
	r.res.NoResponse = true
	r.res.LostAt = time.Now()
}

// noteMayArrive records an attempt without a response, which the broker may have applied or may yet receive.
func (r *run) noteMayArrive() {
	r.noteMaybeApplied()
	r.res.MayArrive = true
}

// canceled sets the result of a call whose context is done. It returns false, for attempt to return.
func (r *run) canceled(ctx context.Context, last error) bool {
	if e, ok := errors.AsType[*contextError](last); ok { // a lookup canceled by ctx
		last = e.last
	}
	if last == nil || errors.Is(last, ctx.Err()) {
		last = r.lastErr
	}
	r.res.Err = newContextError(ctx, last)
	r.res.Class = ClassRetriable
	if r.res.NoResponse {
		r.res.Class = ClassUnknown
	}
	return false
}

// once makes one attempt. It returns nil if the request succeeded.
func (r *run) once(ctx context.Context) *failure {
	if ctx.Err() != nil {
		return &failure{class: ClassRetriable, err: ctx.Err()}
	}
	node, err := r.chooseNode(ctx)
	if err != nil {
		return r.lookupFailure(ctx, err)
	}
	err = r.acquire(ctx, node)
	how := withdrawn
	defer func() { r.l.release(r.held, how) }()
	if _, err := r.lazy.client(); err != nil {
		return &failure{class: ClassFatal, err: err}
	}
	// Before would mistake a cancellation during acquire for a failed check.
	acquireWasCanceled := err != nil && ctx.Err() != nil
	if r.call.Before != nil && !acquireWasCanceled {
		if err := r.call.Before(ctx); err != nil {
			return &failure{class: ClassFatal, err: err}
		}
	}
	req := r.track()
	if !r.l.c.capsHave(req.Key()) {
		return &failure{class: ClassUnsupported, err: r.l.c.missingRequest(node, req.Key())}
	}
	r.res.Node = node
	r.res.Attempts++
	var resp kmsg.Response
	for err == nil {
		req, resp, err = r.sendOrShare(ctx, req)
		isAbandoned := ctx.Err() != nil || r.call.IsAbandoned != nil && r.call.IsAbandoned()
		how = endingOf(err, req.Written(), isAbandoned)
		if how != notConnected {
			break
		}
		// The connection had closed before the request was sent. Taking another is not a new attempt.
		r.l.release(r.held, how)
		err = r.acquire(ctx, node)
		how = withdrawn
	}
	if err != nil {
		r.l.c.doubtAfterTimeout(ctx, r.call.Target, node, err)
	}
	if errors.Is(err, errDetached) {
		// kgo still has the request, and may write it later.
		r.res.Sent = true
		r.noteMayArrive()
		return &failure{class: ClassRetriable, err: ctx.Err(), sent: true}
	}
	if req.Written() {
		r.res.Sent = true
		r.res.Version = req.GetVersion()
	}
	if err != nil {
		return r.networkFailure(ctx, req, sendError(err))
	}
	r.res.Resp = resp
	r.netErrs = 0
	return r.responseFailure(req.Key(), resp)
}

// chooseNode returns the broker of the next attempt, or -1 for any.
func (r *run) chooseNode(ctx context.Context) (int32, error) {
	node, err := r.l.resolve(ctx, r.call.Target)
	if err != nil || r.call.Route == nil {
		return node, err
	}
	node = r.call.Route(ctx, node)
	return node, ctx.Err()
}

// acquire sets lazy and held for a request to node.
func (r *run) acquire(ctx context.Context, node int32) (err error) {
	r.lazy, r.held, err = r.l.acquire(ctx, node)
	if err != nil {
		return err
	}
	cl, err := r.lazy.client()
	if err == nil && node >= 0 {
		r.lazy.discover(ctx, cl)
	}
	return err
}

// track builds the request for one attempt, with the call's limits on versions and writes.
func (r *run) track() wire.Tracked {
	req := wire.Track(r.call.New())
	r.key = req.Key()
	if r.call.MaxVersion > 0 {
		req.CapVersion(r.call.MaxVersion)
	}
	if r.call.MinVersion > 0 {
		req.RequireVersion(r.call.MinVersion)
	}
	if r.call.WriteOnce {
		req.WriteOnce()
	}
	return req
}

// sharedKey identifies attempts that may share a request; see Call.SharedAs.
type sharedKey struct {
	node int32
	as   string
}

// exchange is a completed request and its response, if any.
type exchange struct {
	req  wire.Tracked
	resp kmsg.Response
}

// sendOrShare sends req or waits for a request that several calls share. It returns the
// request that was sent.
func (r *run) sendOrShare(ctx context.Context, req wire.Tracked) (wire.Tracked, kmsg.Response, error) {
	cl, err := r.lazy.client()
	if err != nil {
		return req, nil, err
	}
	to := r.lazy.broker(cl, r.res.Node)
	if err := r.checkDrafts(ctx, to, req); err != nil {
		return req, nil, err
	}
	if r.call.SharedAs == "" {
		resp, err := r.send(ctx, to, req)
		return req, resp, err
	}
	key := sharedKey{r.res.Node, r.call.SharedAs}
	newShared := r.call.NewShared // capturing r would move every run to the heap
	x, err := r.l.c.shared.batch(ctx, r.l.c, key, item{name: r.call.Target.id}, func(ctx context.Context, _ sharedKey, ids []item) (exchange, error) {
		sent := req
		if newShared != nil {
			sent = wire.Track(newShared(distinctNames(ids)))
		}
		resp, err := wire.Send(ctx, to, sent)
		return exchange{sent, resp}, err
	})
	switch {
	case x.req != nil:
		return x.req, x.resp, err
	case ctx.Err() != nil:
		err = errDetached
	}
	return req, nil, err
}

// send sends req and waits until the response arrives or ctx is done.
//
// For some requests, kgo closes the connection on cancellation, failing all other requests
// on it. Those requests get a context that cannot be canceled. If ctx is canceled, send
// returns errDetached and the request continues in the background.
//
// A request with OnMayArrive also continues in the background once it is written, because its
// connection must be watched.
func (r *run) send(ctx context.Context, to *kgo.Broker, req wire.Tracked) (kmsg.Response, error) {
	mayCancel := !cancelClosesConnection(req)
	onMayArrive := r.call.OnMayArrive
	if mayCancel {
		r.held.guard(req) // the others use connections that no pool opens
	}
	if mayCancel && onMayArrive == nil {
		return wire.Send(ctx, to, req)
	}
	type result struct {
		resp kmsg.Response
		err  error
	}
	got := make(chan result, 1)
	sending := context.WithoutCancel(ctx)
	cancel := func() {}
	if mayCancel {
		sending, cancel = context.WithCancel(sending)
	}
	running := r.l.c.spawn(func() {
		stack.GrowTo4K()
		defer cancel()
		resp, err := wire.Send(sending, to, req)
		if err != nil && onMayArrive != nil && req.Written() {
			onMayArrive()
		}
		got <- result{resp, err}
	})
	if !running {
		cancel()
		return nil, kgo.ErrClientClosed
	}
	select {
	case a := <-got:
		return a.resp, a.err
	case <-ctx.Done():
	}
	if !mayCancel || req.Written() {
		return nil, errDetached
	}
	cancel()
	a := <-got
	return a.resp, a.err
}

var errDetached = errors.New("context done before the response arrived")

// cancelClosesConnection reports whether kgo closes the connection when req's context is
// canceled.
func cancelClosesConnection(req kmsg.Request) bool {
	switch req.Key() {
	case keyProduce, keyFetch, keyJoinGroup, keySyncGroup, keyShareFetch, keyShareAcknowledge:
		return true
	case keyListOffsets: // has a timeout, but kgo does not treat it as slow
		return false
	}
	_, slow := req.(kmsg.TimeoutRequest)
	return slow
}

// responseFailure returns the failure that a response represents, or nil on success.
func (r *run) responseFailure(key int16, resp kmsg.Response) *failure {
	var code int16
	var msg string
	if r.call.Code != nil {
		code, msg = r.call.Code(resp)
	}
	r.res.Code = code
	row := r.l.c.classify(key, code)
	if row.Class == ClassNone {
		return nil
	}
	if row.MaybeApplied {
		r.noteMaybeApplied()
	}
	if !row.Class.Retries() {
		return &failure{code: code, class: row.Class, err: codeError(code, msg)}
	}
	if coordinatorMoved(code) {
		r.l.c.forget(r.lazy, r.call.Target, r.res.Node)
		r.moved++
		if r.moved%3 == 0 {
			// kgo may have a stale address for the node that now belongs to another broker.
			r.lazy.refreshBrokers()
		}
	} else {
		r.moved = 0
	}
	return &failure{code: code, class: row.Class, err: codeError(code, msg), sent: true}
}

// coordinatorMoved reports whether code indicates that another node is the coordinator.
func coordinatorMoved(code int16) bool {
	switch code {
	case codeCoordinatorNotAvailable, codeNotCoordinator, codeTxnCoordinatorFenced:
		return true
	}
	return false
}

// lookupFailure returns the failure for an attempt whose coordinator was not found. The
// lookup has already exhausted its own retries.
func (r *run) lookupFailure(ctx context.Context, err error) *failure {
	switch {
	case ctx.Err() != nil:
		return &failure{class: ClassRetriable, err: err}
	case errors.Is(err, kgo.ErrClientClosed):
		return &failure{class: ClassFatal, err: closedError(r.lastErr)}
	}
	class := ClassFatal
	if le, ok := errors.AsType[*lookupError](err); ok {
		class = le.class
	}
	if class.Retries() { // the error persisted
		class = ClassifyPersistent(keyFindCoordinator)
	}
	return &failure{class: class, err: err}
}

// networkFailure returns the failure of an attempt that got no response.
func (r *run) networkFailure(ctx context.Context, req wire.Tracked, err error) *failure {
	f := &failure{class: ClassRetriable, err: err, sent: req.Written()}
	if f.sent {
		r.noteMayArrive()
	}
	switch {
	case ctx.Err() != nil:
		if r.call.Target.kind == targetAny && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			r.lazy.nextBroker() // calls with a short timeout would otherwise never leave a silent broker
		}
		return f
	case r.l.isClosed() || errors.Is(err, kgo.ErrClientClosed):
		f.class = ClassFatal
		f.err = closedError(r.lastErr)
		return f
	}
	r.netErrs++
	if !f.sent {
		f.class, f.err = r.l.c.classifyUnsent(ctx, r.res.Node, req, err)
		if !f.class.Retries() {
			return f
		}
		r.lazy.refreshBrokers()
	}
	kind := r.call.Target.kind
	failedRepeatedly := r.netErrs > 1
	// A closed connection is usually just reopened. A silent broker would cost two more timeouts.
	mayBeGone := !f.sent || failedRepeatedly || errors.Is(err, os.ErrDeadlineExceeded)
	if kind == targetAny || mayBeGone {
		r.l.c.forget(r.lazy, r.call.Target, r.res.Node)
	}
	if kind == targetNode && failedRepeatedly {
		f.class = ClassRefresh
	}
	return f
}

// closedError returns the error for a call interrupted by closing the client.
func closedError(last error) error {
	if last == nil {
		return kgo.ErrClientClosed
	}
	return fmt.Errorf("%w; last attempt: %w", kgo.ErrClientClosed, last)
}

// codeError converts a response's error code and message into an error.
func codeError(code int16, msg string) error {
	err := kerr.ErrorForCode(code)
	if ke := kerr.TypedErrorForCode(code); ke != nil && ke.Code != code {
		return fmt.Errorf("unrecognized error code %d: %w", code, err)
	}
	if msg != "" {
		return fmt.Errorf("%w: %s", err, msg)
	}
	return err
}
