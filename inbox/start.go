package inbox

import (
	"context"
	"errors"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/wait"
)

// start applies rule 12 in lastmark.go when a Run begins. After a restore, no record may arrive for so long that Kafka
// deletes those whose effects were lost.
func (h *handler) start(loop *loopcall.Loop) {
	if h.err == nil && loop.Group == h.box.group && !loop.IsShareGroup {
		loop.Go(h, audit{h.box, h.beginOwn, loop}.checkCommitted)
	}
}

// checkCommitted checks the last marks in the group's commit metadata. It retries until it has a result.
func (a audit) checkCommitted(ctx context.Context) error {
	var warnings transport.Warnings
	for attempt := 1; ; attempt++ {
		err := guard(ctx, func() error {
			o := committedOffsets(ctx, a.loop.Transport, a.loop.Group)
			return errors.Join(a.check(ctx, o.positions), o.err)
		})
		switch {
		case err == nil, ctx.Err() != nil:
			return nil //nolint:nilerr // a stop is no error
		case errors.Is(err, ErrDatabaseBehind):
			return fail("check", err)
		}
		a.loop.Transport.LoggerOf("inbox").Log(warnings.Level("check"), "cannot compare the database with the group", "group", a.loop.Group, "err", err)
		wait.Doubling(time.Second, time.Minute).Sleep(ctx, attempt)
	}
}
