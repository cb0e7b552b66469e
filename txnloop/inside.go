package txnloop

import (
	"cmp"
	"context"
	"errors"
	"math"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/store"
)

// This file is what the rest of the module may use of the package: see package door.

type (
	backDoor = door.To[opener]
	opener   struct{}
	inside   Tx
)

// Linters do not see that other packages use a door.
var _ = new(Tx).backDoor

// Open treats nil as a Tx whose handler has returned.
func (opener) Open(tx *Tx) *inside {
	if tx == nil {
		return new(inside)
	}
	return (*inside)(tx)
}

var errNoTransaction = errors.New("Enlist needs a transaction: test this handler with txnlooptest.Run")

// RunAlone calls a handler with this Tx, which must be new, and without a loop. The error is the handler's,
// that of its panic, or a misuse of the Tx.
func (t *inside) RunAlone(ctx context.Context, handle Handler, input []*kgo.Record, writes *store.Writes) (loopcall.Result, error) {
	tx := (*Tx)(t)
	tx.begin(ctx, context.WithoutCancel(ctx), input)
	tx.maxHeld = math.MaxInt64
	tx.cannotEnlist = errNoTransaction
	tx.writes = writes
	done := make(chan error, 1)
	member.Go(func() error { return handle(ctx, tx, tx.copyInput()) }, panicked, func(err error) { done <- err })
	var err error
	select {
	case err = <-done:
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	output, _ := tx.end()
	return loopcall.Result{Output: output, Rejected: tx.rejected}, cmp.Or(tx.misuse, err)
}

// TakeCall returns the call in progress. Only the first result may leave records, since a later one
// belongs to a handler inside another.
func (t *inside) TakeCall() loopcall.Call {
	tx := (*Tx)(t)
	limit := tx.takeTimeLimit()
	return linkedCall{Tx: tx, mayLeave: limit > 0}
}

// linkedCall implements loopcall.Call.
type linkedCall struct {
	*Tx
	mayLeave bool // the handler is not wrapped in another, so it may leave records for the next call
}

func (c linkedCall) Loop() *loopcall.Loop { return c.loop }

func (c linkedCall) AsRead(r *kgo.Record) *kgo.Record {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i, ok := c.indexOf(r); ok {
		return c.read[i]
	}
	return r
}

func (c linkedCall) ForHandler(ctx context.Context, r *kgo.Record) (context.Context, *kgo.Record) {
	own := &copyRecords([]*kgo.Record{r})[0]
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.writes != nil {
		c.inboxCopies = append(c.inboxCopies, own)
	}
	return contextOf(ctx, r), own
}

func (c linkedCall) Leave(n int) bool {
	if c.mayLeave {
		c.leave(n)
	}
	return c.mayLeave
}

func (c linkedCall) IsWrapped() bool { return !c.mayLeave }

func (c linkedCall) Assignment(topic string, partition int32) *loopcall.Assignment {
	if c.group == nil {
		return nil
	}
	return c.group.Assignment(topic, partition)
}

func (c linkedCall) Skipped(records []*kgo.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range records {
		if i, ok := c.indexOf(r); ok && c.running {
			c.skipped = append(c.skipped, i)
		}
	}
}

func (c linkedCall) Misused(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.misused(err)
}
