package looptxn

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// Writing ahead reuses an ID right after its commit, so it must poll for the markers. That pays only
// where commits mostly wait for the network and replicas: after slowRun commits in a row have each
// taken slowCommit.
const (
	slowCommit = 2 * time.Millisecond
	slowRun    = 3
)

// countSlowCommits adds a successful commit to the run of slow ones, or ends that run if the commit was fast.
func (t *Transactions) countSlowCommits(took time.Duration) {
	if took < slowCommit {
		t.slowCommits = 0
		return
	}
	t.slowCommits = min(t.slowCommits+1, slowRun)
}

// nextTransaction is the member.NextTransaction: a transaction of the ID that is not committing. Until Adopt it shares
// only that ID's producer with its owner.
type nextTransaction struct {
	owner    *Transactions
	turn     int // the index of its ID in owner.ids
	producer *producer.Producer
	isOpen   bool // Begin has succeeded
}

// Next returns a transaction of the other ID to write ahead in, or nil if that would not pay or the ID is not ready.
func (t *Transactions) Next() member.NextTransaction {
	if t.slowCommits < slowRun {
		return nil
	}
	turn := (t.turn + 1) % len(t.producers)
	p := t.producers[turn]
	ids, err := t.cfg.IDs()
	hasSameIDs := err == nil && ids == t.ids
	if !hasSameIDs {
		return nil
	}
	isReady := p != nil && p.TransactionSession().State() == txnsession.StateReady
	if !isReady {
		return nil
	}
	return &nextTransaction{owner: t, turn: turn, producer: p}
}

func (n *nextTransaction) Begin(ctx context.Context) error {
	door.Of(n.producer.TransactionSession()).WatchMarkers()
	err := n.producer.TransactionSession().Begin(ctx)
	n.isOpen = err == nil
	return err
}

func (n *nextTransaction) Gather() (release func()) { return gather(n.producer.TransactionSession()) }

func (n *nextTransaction) Produce(ctx context.Context, r *kgo.Record, promise func(*kgo.Record, error)) {
	n.producer.Produce(ctx, r, promise)
}

func (n *nextTransaction) Flush(ctx context.Context) { _ = n.producer.Flush(ctx) }

// Adopt makes n its owner's open transaction, if n has begun.
func (n *nextTransaction) Adopt() {
	if !n.isOpen {
		return
	}
	t := n.owner
	t.turn = n.turn
	t.isOpen = true
	t.current.Store(n.producer)
	t.deadLetterErr.Store(nil)
}
