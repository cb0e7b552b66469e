package inbox

import (
	"context"
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnloop"
)

const (
	// Most passes take only the partitions that this process has handled since the last one, so that the
	// work does not grow with the number of processes. The others catch idle partitions.
	fullPassEvery = 30
	// trimStopTimeout is less than a loop may take to stop.
	trimStopTimeout = 10 * time.Second
)

// trimmer trims marks in the background of a loop. It also checks the last marks in the commit metadata, since
// no call does that for a partition that has become idle.
type trimmer struct {
	box      *Box
	begin    beginFunc
	warnings transport.Warnings

	mu      sync.Mutex
	handled map[partition]bool // the partitions that have had records since the last pass
}

// note adds the partitions of marks to the next pass, and starts the passes if necessary.
func (t *trimmer) note(loop *loopcall.Loop, marks []mark, usesMetadata bool) {
	if t.box.trimEvery == 0 {
		return
	}
	loop.Go(t, func(ctx context.Context) error { return t.run(ctx, loop, usesMetadata) })
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.handled == nil {
		t.handled = make(map[partition]bool)
	}
	for _, m := range marks {
		t.handled[m.place()] = true
	}
}

// run makes a pass every TrimEvery on average, until ctx is done. It returns an error only if the database is behind
// the group, and logs any other.
func (t *trimmer) run(ctx context.Context, loop *loopcall.Loop, usesMetadata bool) error {
	floors := make(map[partition]int64)
	for pass := 0; ; pass++ {
		pause := rand.N(2 * min(t.box.trimEvery, math.MaxInt64/2))
		if !wait.Sleep(ctx, pause) {
			return nil
		}
		err := guard(ctx, func() error {
			o := t.due(ctx, loop, pass%fullPassEvery == 0)
			if usesMetadata { // first, or the floor could pass the offset to rewind to
				if err := (audit{t.box, t.begin, loop}).check(ctx, o.positions); err != nil {
					return fail("check", err)
				}
			}
			deleted, err := t.box.trim(ctx, o, t.begin, floors)
			if deleted > 0 {
				loop.Transport.LoggerOf("inbox").Log(kgo.LogLevelDebug, "trimmed marks", "group", loop.Group, "marks", deleted)
			}
			return err
		})
		switch {
		case ctx.Err() != nil:
			return nil //nolint:nilerr // a stop is no error
		case errors.Is(err, ErrDatabaseBehind):
			return err
		case err != nil:
			loop.Transport.LoggerOf("inbox").Log(t.warnings.Level("trim"), "cannot trim marks", "group", loop.Group, "err", err)
		}
	}
}

// guard runs pass in a goroutine and returns its error. It keeps the application's Begin from ending the process with a
// panic, and from blocking Run if it ignores ctx.
func guard(ctx context.Context, pass func() error) error {
	done := make(chan error, 1)
	asError := func(value any, stack []byte) error { return &txnloop.PanicError{Value: value, Stack: stack} }
	member.Go(pass, asError, func(err error) { done <- err })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-done:
		return err
	case <-time.After(trimStopTimeout):
		return context.Cause(ctx)
	}
}

// due returns the positions for the next pass, and clears t.handled. A full pass takes all partitions of the group.
func (t *trimmer) due(ctx context.Context, loop *loopcall.Loop, isFull bool) offsets {
	t.mu.Lock()
	handled := t.handled
	t.handled = nil
	t.mu.Unlock()
	if !isFull && len(handled) == 0 {
		return offsets{}
	}
	o := loopOffsets(ctx, loop)
	maps.DeleteFunc(o.positions, func(p partition, _ position) bool { return !isFull && !handled[p] })
	return o
}
