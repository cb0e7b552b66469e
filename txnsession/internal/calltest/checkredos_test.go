package calltest_test

import (
	"errors"
	"strings"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/producer"
)

// check requires that a consumer sees each saved batch once and unchanged, and no other.
func (r *redos) check(committed []*kgo.Record) {
	got := make(map[string]contents)
	for _, b := range r.store.batches {
		got[b.name] = make(contents)
	}
	for _, record := range committed {
		if len(record.Headers) == 0 || got[string(record.Headers[0].Value)] == nil {
			r.Fatalf("of no batch: offset %d of %s, with the headers %q", record.Offset, partitionOf(record), record.Headers)
		}
		got[string(record.Headers[0].Value)].add(record)
	}
	for _, b := range r.store.batches {
		if r.note("a batch was not saved", len(b.texts) == 0 && !b.isNeighbor) {
			assert.Empty(r, got[b.name], "visible although it was not saved: %s", b.name)
			continue
		}
		assert.Equal(r, b.want, got[b.name], "not exactly once: %s", b.name)
		if !b.isNeighbor {
			r.checkRedoResults(b)
			r.noteRedos(b)
		}
	}
}

// checkRedoResults relies on the last text being the committed one. It was open or committed during every Redo.
func (r *redos) checkRedoResults(b *storedBatch) {
	for _, err := range b.latest().redos {
		assert.ErrorIs(r, err, producer.ErrNotAborted, "Redo of the committed text of %s", b.name)
	}
	for _, text := range b.texts {
		for _, err := range text.redos {
			isRejected := errors.Is(err, producer.ErrNotAborted)
			r.note("Redo rejected an open transaction", isRejected && strings.Contains(err.Error(), "still open"))
			r.note("Redo rejected a committed transaction", isRejected && strings.Contains(err.Error(), "as committed"))
			_, isGone := errors.AsType[*producer.RecordsGoneError](err)
			if isGone || errors.Is(err, producer.ErrNotRedoable) {
				r.Errorf("Redo gave up on %s, although Kafka has its records: %v", b.name, err)
			}
		}
	}
}

// noteRedos counts why the batch and its copies were redone.
func (r *redos) noteRedos(b *storedBatch) {
	r.note("a batch was saved", true)
	r.note("a redone batch had several partitions", len(b.texts) > 1 && len(b.want) > 1)
	r.note("a redone batch had other records between its own", len(b.texts) > 1 && b.hasGaps)
	for i, next := range b.texts[1:] {
		aborted, what := b.texts[i], "a copy"
		if i == 0 {
			what = "an original"
		}
		hadTimeLeft := next.began.Sub(aborted.began) < handOffTimeout
		r.note(what+" was redone after a takeover", aborted.isTakenOver && hadTimeLeft)
		r.note(what+" was redone after its timeout", !aborted.isTakenOver && !hadTimeLeft)
	}
}
