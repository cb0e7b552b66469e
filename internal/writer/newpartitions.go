package writer

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/transport"
)

// With transaction version 2 (TV2), the broker that receives a Produce adds its partitions to the
// transaction through the coordinator. The coordinator handles one such request at a time; concurrent
// ones are rejected with NOT_ENOUGH_REPLICAS and must be retried after a backoff. So only one request
// with partitions that are new to the transaction is in flight at a time, and other new partitions wait
// for its response (TestNewPartitionsGoOneRequestAtATime).

// addTimeout limits that wait, since the broker may be down.
const addTimeout = 500 * time.Millisecond

// newPartitionsWait reports whether partitions that are new to the transaction have to
// wait.
func (tx *transaction) newPartitionsWait() bool { return tx.adding != nil || tx.holds > 0 }

// addsPartitions reports whether q has partitions that are new to the transaction.
func (q *request) addsPartitions() bool {
	return slices.ContainsFunc(q.batches, func(b *batch) bool { return !b.p.accepted })
}

// beginAdding makes new partitions wait for q.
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

// endAdding releases the new partitions waiting for q, and reports whether q was blocking
// them.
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

var _ transport.NewPartitionsHolder = (*transaction)(nil)

// HoldNewPartitions lets the session add something else to the transaction. It waits
// until any request with new partitions has completed or has been in flight for
// addTimeout. No further one is sent until release is called or another addTimeout has
// passed.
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
