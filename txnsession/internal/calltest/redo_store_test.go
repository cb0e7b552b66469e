package calltest_test

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// textStore is a store with compare-and-swap, which has one text for each saved batch. It also keeps what only the
// checks may know, such as the records.
type textStore struct {
	mu      sync.Mutex
	batches []*storedBatch // also the unsaved ones
}

// storedBatch is the records of one transaction of a writer, or a record of the neighbor.
type storedBatch struct {
	name       string
	want       contents
	isNeighbor bool
	hasGaps    bool // other records lie between its own

	texts  []*savedText // the original and then its copies; the store has the last, and none if the batch is unsaved
	isDone bool         // a committer has removed the text
}

// savedText is a prepared transaction.
type savedText struct {
	text    string
	prefix  string // of its transactional ID
	began   time.Time
	visible time.Time // until then, no committer finds it in the store

	isTakenOver bool    // a process began to initialize its prefix before the timeout
	redos       []error // the results of Redo in processes that have survived the call
}

func (s *textStore) newBatch(role string) *storedBatch {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := &storedBatch{name: fmt.Sprint(role, " ", len(s.batches)), want: make(contents)}
	s.batches = append(s.batches, b)
	return b
}

// swap stores next if the batch still has the text old, which is nil for an unsaved batch.
func (s *textStore) swap(b *storedBatch, old, next *savedText) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if b.isDone || b.latest() != old {
		return false
	}
	b.texts = append(b.texts, next)
	return true
}

// remove follows a commit of text. It reports false if the store has another text for the batch.
func (s *textStore) remove(b *storedBatch, text *savedText) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if b.latest() != text {
		return false
	}
	b.isDone = true
	return true
}

// load returns the batch's last text, even if the rival has just removed it.
func (s *textStore) load(b *storedBatch) *savedText {
	s.mu.Lock()
	defer s.mu.Unlock()
	return b.latest()
}

func (b *storedBatch) latest() *savedText {
	if len(b.texts) == 0 {
		return nil
	}
	return b.texts[len(b.texts)-1]
}

// pending returns the batches whose text is in the store, oldest first.
func (s *textStore) pending() []*storedBatch {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.batches), func(b *storedBatch) bool { return b.isDone || len(b.texts) == 0 })
}

func (s *textStore) noteTakeover(prefix string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range s.batches {
		if text := b.latest(); text != nil && text.prefix == prefix && time.Since(text.began) < handOffTimeout {
			text.isTakenOver = true
		}
	}
}

func (s *textStore) noteRedo(text *savedText, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	text.redos = append(text.redos, err)
}

// contents has what Redo must keep of each record, in the order of each partition.
type contents map[string][]string

func (c contents) add(r *kgo.Record) {
	text := fmt.Sprintf("key %#v, value %#v, timestamp %d", r.Key, r.Value, r.Timestamp.UnixMilli())
	for _, h := range r.Headers {
		text += fmt.Sprintf(", %s=%q", h.Key, h.Value)
	}
	c[partitionOf(r)] = append(c[partitionOf(r)], text)
}

func partitionOf(r *kgo.Record) string { return fmt.Sprint(r.Topic, "-", r.Partition) }
