package txnloop

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/internal/loop"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/netclient"
)

// Handler processes records, and writes its results with tx. If it returns an error or
// panics, nothing of the call is committed. ctx ends after [HandlerTimeout], or
// [StopTimeout] after the loop was told to stop.
//
// Records may come again, even after nil, since a transaction may be aborted: only what is
// written with tx happens exactly once. Each call gets them as they were read, in copies
// that it may change and keep. In a consumer group, the records of a partition are in order,
// except that one may be tried early, with its output aborted, while an earlier one fails.
type Handler func(ctx context.Context, tx *Tx, records []*kgo.Record) error

// Loop runs a handler on the records of a group. Create one with New.
type Loop struct {
	nc      *netclient.Client
	tc      *transport.Client
	group   string
	handle  Handler
	isEach  bool // Each has made the handler
	cfg     config
	prepare prepareFunc
	running atomic.Bool
	figures figures
}

// New returns a loop. It does no I/O. The error is an [*Error] that names each option that
// is invalid, or that the loop sets itself, also among those of the source and of
// [ProducerOpts].
func New(nc *netclient.Client, in Source, handle Handler, opts ...Opt) (*Loop, error) {
	src, _ := in.(source)
	l := &Loop{nc: nc, tc: link.Transport(nc), group: src.group, handle: handle, isEach: isEach(handle), figures: figures{warnedAt: make(map[string]time.Time)}}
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
		l.prepare, sourceErr = src.check(l)
		err = errors.Join(err, sourceErr)
	}
	if err != nil {
		return nil, l.fail("new", err)
	}
	return l, nil
}

// Run processes records until ctx ends. Then it lets the handler finish, commits, leaves the
// group, and returns nil. That takes at most [StopTimeout] plus 12 s, whatever the brokers do.
// What could not be committed by then is processed by another member, or by the next Run.
//
// Run waits out brokers that are down, rebalances and errors of the handler. It returns an
// [*Error] sooner only if somebody has to act: a right or a setting is missing, or a record
// cannot be processed and there are no [DeadLetters] ([*RecordError]). The first member that
// ends stops the others. You can call Run again, but not while it is running ([ErrRunning]).
func (l *Loop) Run(ctx context.Context) error {
	if !l.running.CompareAndSwap(false, true) {
		return l.fail("run", ErrRunning)
	}
	defer l.running.Store(false)
	runMember, err := l.prepare(ctx)
	switch {
	case loop.EndedBy(ctx, err):
		return nil
	case err != nil:
		return l.fail("start", err)
	}
	members, ctx := errgroup.WithContext(ctx)
	members.Go(func() error { // a consumer group has its own clients, which would go on
		select {
		case <-ctx.Done():
		case <-l.tc.Done():
		}
		if ctx.Err() == nil {
			return l.fail("run", kgo.ErrClientClosed)
		}
		return nil
	})
	for number := range l.cfg.members {
		members.Go(func() error { return runMember(ctx, number) })
	}
	return members.Wait()
}

// maxBackoff is the longest wait between two tries. A rebalance may wait that long too.
const maxBackoff = time.Second

func (l *Loop) memberConfig(number int) loop.Config {
	return loop.Config{
		Client: l.nc, Name: l.group, Number: number, Kind: "a loop", Keyvals: []any{"group", l.group, "member", number},
		DeadLetterTopic: l.cfg.deadLetters, StopTimeout: l.cfg.stopTimeout, MaxBackoff: maxBackoff, ReplaceSessions: true,
	}
}

// Source is where a loop reads: a [ConsumerGroup] or a [ShareGroup].
type Source interface{ source() }

type source struct {
	group string
	check func(*Loop) (prepareFunc, error) // is called by New
}

func (source) source() {}

type (
	// prepareFunc finds out, once for a Run, what all its members need.
	prepareFunc func(context.Context) (memberFunc, error)
	// memberFunc runs one member until ctx ends.
	memberFunc func(ctx context.Context, number int) error
)
