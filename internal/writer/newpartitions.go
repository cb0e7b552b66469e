package writer

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/link"
)

// Under the new rules a Produce adds its partitions to the transaction: the broker asks
// the coordinator to. The coordinator adds for one request at a time; what comes
// meanwhile is refused and has to be sent again after a back-off. So of the requests
// with partitions that are new to the transaction, only one is in flight, and such
// partitions wait for its answer (TestNewPartitionsGoOneRequestAtATime).

// addTimeout limits that wait, since the broker may be gone.
const addTimeout = 500 * time.Millisecond

// newPartitionsWait reports whether partitions that are new to the transaction have to
// wait.
func (tx *transaction) newPartitionsWait() bool { return tx.adding != nil || tx.holds > 0 }

// addsPartitions reports whether q has partitions that are new to the transaction.
func (q *request) addsPartitions() bool {
	return slices.ContainsFunc(q.batches, func(b *batch) bool { return !b.p.accepted })
}

// beginAdding has new partitions wait for q.
func (q *request) beginAdding() {
	tx := q.tx
	tx.adding = q
	q.addTimer = time.AfterFunc(addTimeout, func() {
		tx.w.mu.Lock()
		defer tx.w.unlockAndSend()
		if q.endAdding() {
			tx.w.sendAll()
		}
	})
}

// endAdding has new partitions no longer wait for q, and reports whether they did.
func (q *request) endAdding() bool {
	if q.tx.adding != q {
		return false
	}
	q.tx.adding = nil
	q.addTimer.Stop()
	if q.added != nil {
		close(q.added)
	}
	return true
}

var _ link.NewPartitionsHolder = (*transaction)(nil)

// HoldNewPartitions lets the session add something else to the transaction. It returns
// when no request with new partitions is in flight, or has been for addTimeout. No other
// is sent until release is called or addTimeout has passed again.
func (tx *transaction) HoldNewPartitions(ctx context.Context) (release func()) {
	w := tx.w
	w.mu.Lock()
	tx.holds++
	adding := tx.adding
	if adding != nil && adding.added == nil {
		adding.added = make(chan struct{})
	}
	w.unlockAndSend()
	release = sync.OnceFunc(func() {
		w.mu.Lock()
		defer w.unlockAndSend()
		tx.holds--
		w.sendAll()
	})
	if adding != nil {
		select {
		case <-adding.added:
		case <-ctx.Done():
		}
	}
	time.AfterFunc(addTimeout, release)
	return release
}
