package sessions

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// textStore keeps transactions in their text form.
type textStore struct {
	pending  []string
	outcomes []bool
}

func (s *textStore) Save(_ context.Context, _ string, txn txnsession.PreparedTxn) error {
	s.pending = append(s.pending, txn.String())
	return nil
}

func (s *textStore) Pending(context.Context) ([]txnsession.PreparedTxn, error) {
	var all []txnsession.PreparedTxn
	for _, text := range s.pending {
		txn, err := txnsession.ParsePreparedTxn(text)
		if err != nil {
			return nil, err
		}
		all = append(all, txn)
	}
	return all, nil
}

func (s *textStore) Finish(_ context.Context, txn txnsession.PreparedTxn, committed bool) error {
	s.pending = slices.DeleteFunc(s.pending, func(text string) bool { return text == txn.String() })
	s.outcomes = append(s.outcomes, committed)
	return nil
}

// sharedStore is a textStore for concurrent use.
type sharedStore struct {
	mu    sync.Mutex
	texts textStore

	readOnlyUntil time.Time // Save fails until then
	lostResponses int       // how many calls of Save fail although they have saved
}

func (s *sharedStore) Save(ctx context.Context, batchID string, txn txnsession.PreparedTxn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.checkWritable(); err != nil {
		return err
	}
	if !slices.Contains(s.texts.pending, txn.String()) {
		if err := s.texts.Save(ctx, batchID, txn); err != nil {
			return err
		}
	}
	if s.lostResponses > 0 {
		s.lostResponses--
		return bubble.ErrDown
	}
	return nil
}

func (s *sharedStore) Pending(ctx context.Context) ([]txnsession.PreparedTxn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.texts.Pending(ctx)
}

func (s *sharedStore) Finish(ctx context.Context, txn txnsession.PreparedTxn, committed bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.texts.Finish(ctx, txn, committed)
}

func (s *sharedStore) checkWritable() error {
	if time.Now().Before(s.readOnlyUntil) {
		return bubble.ErrDown
	}
	return nil
}

// batchTable is a store for writer.go. A batch's one record is its ID.
type batchTable struct {
	mu      sync.Mutex
	due     []string
	pending map[txnsession.PreparedTxn]string
	saveErr error // what Save returns although it has saved
}

var sixBatches = []string{"a", "b", "c", "d", "e", "f"} // more than the pool has sessions

func newBatchTable() *batchTable {
	return &batchTable{due: slices.Clone(sixBatches), pending: make(map[txnsession.PreparedTxn]string)}
}

func (b *batchTable) Save(_ context.Context, batchID string, txn txnsession.PreparedTxn) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.due = slices.DeleteFunc(b.due, func(id string) bool { return id == batchID })
	b.pending[txn] = batchID
	return b.saveErr
}

func (b *batchTable) Pending(context.Context) ([]txnsession.PreparedTxn, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Keys(b.pending)), nil
}

func (b *batchTable) Finish(_ context.Context, txn txnsession.PreparedTxn, committed bool) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if id, ok := b.pending[txn]; ok && !committed {
		b.due = append(b.due, id)
	}
	delete(b.pending, txn)
	return nil
}

func (b *batchTable) next(ctx context.Context) (string, []*kgo.Record, error) {
	for ctx.Err() == nil {
		b.mu.Lock()
		due := slices.Clone(b.due)
		b.mu.Unlock()
		if len(due) > 0 {
			return due[0], []*kgo.Record{{Topic: "orders", Value: []byte(due[0])}}, nil
		}
		backOff(ctx)
	}
	return "", nil, ctx.Err()
}

func (b *batchTable) writeAndCommit(ctx context.Context, nc *netclient.Client) error {
	var committer sync.WaitGroup
	defer committer.Wait()
	committer.Go(func() { runCommitter(ctx, nc, b) })
	return runWriter(ctx, nc, b, "writer", b.next)
}
