package shareconsumer_test

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
)

// check compares what the call returned with the table.
func (c *cell) check(err error) {
	c.Helper()
	if c.sc.txn {
		c.checkTxn(err)
		return
	}
	c.is(err, cmp.Or(c.want.call, c.want.poll))
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.under {
		switch c.want.effect {
		case applied:
			c.done[r.Offset] = true
		case maybeApplied:
			c.maybe[r.Offset] = true
		}
	}
}

// is asserts that err is what the table wants.
func (c *cell) is(err, want error) {
	c.Helper()
	switch {
	case want == nil:
		require.NoError(c, err)
	case errors.Is(want, errAny):
		require.Error(c, err)
	default:
		require.ErrorIs(c, err, want)
	}
}

// resumeClosed does nothing, because the consumer is closed.
func resumeClosed(*cell, context.Context, error) {}

// resumePlain checks that the consumer still works: it receives new records, and the
// unaccepted ones if the locks were lost, and can accept them all.
func resumePlain(c *cell, ctx context.Context, _ error) {
	if !(c.sc.opens && c.f.what.Action == faultnet.Duplicate) { // the copy, whose response is dropped, might acquire it
		c.write(ctx, 1)
	}
	again := c.want.to == toSelf
	if again && c.sc.keeps {
		c.held = nil // they are lost
	}
	have := make(map[int64]bool)
	for _, r := range c.held {
		have[r.Offset] = true
	}
	first := int64(c.sent - 1)
	if again || c.sc.opens {
		first = 0
	}
	wait := c.upTo(first, int64(c.sent))
	recs := c.take(ctx, c.c, func(got map[int64]bool) bool {
		all := make(map[int64]bool)
		for o := range have {
			all[o] = true
		}
		for o := range got {
			all[o] = true
		}
		return wait(all)
	})
	c.releaseLate(ctx)
	c.accept(c.c, append(slices.Clone(c.held), recs...))
	rs, err := c.c.FlushAcks(ctx)
	require.NoError(c, err)
	if !c.f.late { // a late copy may use the session's epoch up
		require.NoError(c, rs.FirstErr())
	}
	c.sessions()
}

// releaseLate delivers what CutLate holds and waits until the broker has served it.
func (c *cell) releaseLate(ctx context.Context) {
	if !c.f.late {
		return
	}
	c.injected.Remove()
	require.NoError(c, c.Net.Wait(ctx, func(log []faultnet.Request) bool {
		return !slices.ContainsFunc(log, func(r faultnet.Request) bool { return r.Action == faultnet.CutLate && !r.Served })
	}))
}

// sessions asserts what became of the share session and of the membership.
func (c *cell) sessions() {
	c.Helper()
	if c.want.joins {
		require.Eventually(c, func() bool { return c.sofar().joined > c.before.joined }, 30*time.Second, 5*time.Millisecond, "the group is joined again")
	}
	now, opened, joined := c.sofar(), 0, 0
	if c.sc.opens {
		opened = 1
	}
	if c.sc.joins || c.before.joined == 0 {
		joined = 1
	}
	opened, joined = now.opened-c.before.opened-opened, now.joined-c.before.joined-joined
	if !c.sc.joins {
		require.Equal(c, c.want.joins, joined > 0, "the group is joined again")
	}
	switch {
	case c.f.late, c.sc.key == kmsg.ShareGroupHeartbeat && c.want.joins:
	case c.sc.opens && c.sc.key == kmsg.ShareFetch:
		again := c.f.network() || c.f.level == whole
		require.True(c, c.want.lost == sessionEither || again == (opened > 0), "the share session is opened again: %d", opened)
	case c.want.lost != sessionEither:
		require.Equal(c, c.want.lost == sessionLost, opened > 0, "the share session is opened again")
	}
	for _, key := range []kmsg.Key{kmsg.ShareGroupHeartbeat, kmsg.ShareFetch, kmsg.ShareAcknowledge} {
		require.Less(c, c.Requests(key), 80, "no spin")
	}
}

// finish closes the consumer. Another member gets what is not accepted, and nothing
// else; then each record is accepted, and each mark has had one result.
func (c *cell) finish(ctx context.Context) {
	if !c.closed {
		require.NoError(c, c.c.Close(ctx))
	}
	c.releaseLate(ctx)
	c.injected.Remove()
	c.marks()
	c.write(ctx, 1)
	other := c.member()
	recs := c.take(ctx, other, c.upTo(0, int64(c.sent)))
	c.accept(other, recs)
	c.flush(other)
	require.NoError(c, other.Close(ctx))
	c.mu.Lock()
	defer c.mu.Unlock()
	for o := range int64(c.sent) {
		require.True(c, c.done[o] || c.maybe[o], "offset %d is accepted in the end", o)
		require.Len(c, c.results[o], c.marked[o], "offset %d: a result for each mark", o)
	}
}

// marks asserts the results of the call's marks.
func (c *cell) marks() {
	c.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.under {
		if c.sc.txn {
			continue // by the transaction
		}
		require.Len(c, c.results[r.Offset], c.marked[r.Offset], "offset %d: a result for each mark", r.Offset)
		require.NotEmpty(c, c.results[r.Offset])
		err := c.results[r.Offset][0]
		c.is(err, c.want.acks)
		if errors.Is(c.want.acks, errAny) {
			require.NotErrorIs(c, err, shareconsumer.ErrNotHeld, "it may have been applied")
		}
	}
}
