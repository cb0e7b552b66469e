package txnloop

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/netclient"
)

// Handler processes records, and writes its results with tx. If it returns an error or panics, nothing
// of the call is committed. ctx is canceled in three cases: the call has run for [HandlerTimeout],
// [StopTimeout] has passed since Run's context was canceled, or the call can no longer be committed.
//
// The handler may get a record again even after it has returned nil, because the transaction can still
// be aborted. Only what it writes with tx happens exactly once. The record's topic, partition and offset
// are the same each time, so they can serve as an idempotency key for other effects.
// [github.com/ktxn/ktxn/txnloop/txnlooptest.Replay] tests a repeated call.
//
// Each call gets fresh copies of the records, which it may change and keep. Their Recycle method does
// nothing, even with kgo.WithPools.
//
// In a consumer group, the records of a partition arrive in order. With [Concurrency], only records
// with the same key do. Only [ProbeAhead] makes an exception to that order.
type Handler func(ctx context.Context, tx *Tx, records []*kgo.Record) error

// Loop runs a handler on the records of a group. Create one with New.
type Loop struct {
	nc           *netclient.Client
	tc           *transport.Client // the implementation of nc
	group        string
	handle       Handler
	isShareGroup bool
	mayLeave     bool // the handler may leave records for the next call
	cfg          config
	runMember    runFunc // runs a member of the source's kind of group

	outputs       outputTopics
	readsTopic    func(string) bool // reports whether the source's pattern matches a topic; nil without a pattern
	checkedTopics sync.Map          // the output topics that were passed to readsTopic

	running  atomic.Bool                   // Run is in progress
	linked   atomic.Pointer[loopcall.Loop] // the latest Run, as a linked handler sees it
	paused   atomic.Bool                   // true between Pause and Resume
	warnings transport.Warnings            // chooses the log level of messages that repeat
	metrics  metrics
	members  members

	hasAdvisedReject atomic.Bool // adviseReject has logged
}

// New returns a loop. It does no I/O. The error is an [*Error] that names each option that is invalid
// or that the loop sets itself, including those of the source and of [ProducerOpts].
func New(nc *netclient.Client, in Source, handle Handler, opts ...Opt) (*Loop, error) {
	src, _ := in.(source)
	l := &Loop{nc: nc, tc: door.Of(nc), group: src.group, isShareGroup: src.isShareGroup, handle: handle, mayLeave: mayLeave(handle)}
	var err error
	switch {
	case l.tc == nil:
		err = errors.New("the netclient is nil or was not created with netclient.New")
	case src.check == nil:
		err = errors.New("the source is nil: use ConsumerGroup or ShareGroup")
	case src.group == "":
		err = errors.New("the group's name is empty")
	case handle == nil:
		err = errors.New("the handler is nil")
	default:
		var sourceErr error
		l.cfg, err = newConfig(nc, opts)
		l.runMember, sourceErr = src.check(l)
		err = errors.Join(err, sourceErr, l.checkTable())
	}
	if err != nil {
		return nil, l.fail("new", err)
	}
	l.outputs.tc = l.tc
	l.outputs.cfg = &l.cfg
	return l, nil
}

// Run processes records until ctx is done. Then it lets the handler finish, commits, leaves the group,
// and returns nil. That takes at most [StopTimeout] plus 12 s, whatever the brokers do. What could not
// be committed by then is processed by another member, or by the next Run.
//
// Run waits out broker outages, rebalances and errors of the handler; [Loop.Status] shows them. It
// returns early, with an [*Error], only if somebody has to act, as in these cases:
//
//   - An ACL or a setting is missing.
//   - A partition cannot be read from its offset.
//   - A record cannot be processed, and there is no [DeadLetters] topic or the broker rejects the dead
//     letter. The error names the record: see [RecordError].
//
// If one member fails in this way, all members of the loop stop. You can call Run again, but not while
// it is running ([ErrRunning]).
func (l *Loop) Run(ctx context.Context) error {
	wasRunning := l.running.Swap(true)
	if wasRunning {
		return l.fail("run", ErrRunning)
	}
	defer l.running.Store(false)
	l.outputs.forget()
	l.members.begin(l.cfg.members)
	transport.CallHooks(l.tc, func(h HookRun) { h.OnLoopStart(l) })
	all, ctx := errgroup.WithContext(ctx)
	taskFailed := make(chan error)
	linked, stopTasks := l.link(ctx, taskFailed)
	l.linked.Store(linked)
	if linked != nil && isLinked(l.handle) {
		// With this context, the handler only learns that a Run begins.
		_ = l.handle(loopcall.Starting{Context: ctx, Loop: linked}, nil, nil)
	}
	all.Go(func() error {
		l.watchStart(ctx)
		return nil
	})
	all.Go(func() error { return l.awaitOutsideFailure(ctx, taskFailed) })
	for number := range l.cfg.members {
		all.Go(func() error {
			contexts := member.NewContexts(ctx, l.cfg.stopTimeout)
			defer contexts.Cancel()
			return l.runMember(contexts, number)
		})
	}
	err := all.Wait()
	stopTasks()
	l.members.end(err)
	transport.CallHooks(l.tc, func(h HookRun) { h.OnLoopStop(l, err) })
	return err
}

// awaitOutsideFailure returns an error when a linked handler's task fails or the netclient is closed, and nil when ctx
// is done. The members of a consumer group have kgo clients of their own, and would continue without the netclient.
func (l *Loop) awaitOutsideFailure(ctx context.Context, taskFailed <-chan error) error {
	select {
	case <-ctx.Done():
	case <-l.tc.Done():
	case err := <-taskFailed:
		return l.fail("run", err)
	}
	if ctx.Err() == nil {
		return l.fail("run", kgo.ErrClientClosed)
	}
	return nil
}

// Group returns the name of the loop's group.
func (l *Loop) Group() string { return l.group }

// maxBackoff is the longest wait between two attempts.
const maxBackoff = time.Second

// Source is where a loop reads: a [ConsumerGroup] or a [ShareGroup].
type Source interface{ source() }

// source implements Source.
type source struct {
	group        string
	isShareGroup bool
	// check validates the source for a loop whose options are set, and returns what runs a member. New calls it.
	check func(*Loop) (runFunc, error)
}

func (source) source() {}

// runFunc runs one member.
type runFunc func(contexts *member.Contexts, number int) error
