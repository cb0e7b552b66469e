package outbox

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

// results collects what the promises of a transaction report.
type results struct {
	mu      sync.Mutex // promises may outlast a Commit that times out
	written []*kgo.Record
	failed  map[*kgo.Record]error // omits the records that have failed only because another did
}

func newResults(records int) *results {
	return &results{written: make([]*kgo.Record, 0, records), failed: make(map[*kgo.Record]error)}
}

// add is the promise of each record.
func (res *results) add(r *kgo.Record, err error) {
	res.mu.Lock()
	defer res.mu.Unlock()
	if err == nil {
		res.written = append(res.written, r)
	} else if !writer.Dropped(err) {
		res.failed[r] = err
	}
}

// snapshot returns a copy of the results so far.
func (res *results) snapshot() (written map[*kgo.Record]bool, failed map[*kgo.Record]error) {
	res.mu.Lock()
	defer res.mu.Unlock()
	written = make(map[*kgo.Record]bool, len(res.written))
	for _, r := range res.written {
		written[r] = true
	}
	return written, maps.Clone(res.failed)
}

// stalledError is a transaction that ran out of time, and was not waiting for its receipt.
type stalledError struct {
	topics []string // the topics with rows that were not written
	err    error
}

func (e *stalledError) Error() string { return e.err.Error() }
func (e *stalledError) Unwrap() error { return e.err }

func unwrittenTopics(rows []row, written map[*kgo.Record]bool) []string {
	topics := make(map[string]bool)
	for i := range rows {
		if !written[&rows[i].record] {
			topics[rows[i].topic] = true
		}
	}
	return slices.Collect(maps.Keys(topics))
}

// recordError is the error of a transaction that has failed because of one record: the receipt, or else a row for topic.
type recordError struct {
	isReceipt bool
	topic     string
	err       error
}

func (e *recordError) Error() string { return e.err.Error() }
func (e *recordError) Unwrap() error { return e.err }

// blame returns a *recordError if a transaction has certainly not committed, and a record was rejected or its topic
// has failed. Otherwise it returns err, the transaction's error. own is the record for the receipts' topic, or nil.
func blame(err error, failed map[*kgo.Record]error, own *kgo.Record, rows []row) error {
	if !txnsession.IsNotCommitted(err) && !txnsession.IsAbortable(err) {
		return err
	}
	if cause := failed[own]; isRejection(cause) || isTopicFailure(cause) {
		return &recordError{isReceipt: true, err: fmt.Errorf("writing to the receipts' topic: %w", cause)}
	}
	for i := range rows {
		if cause := failed[&rows[i].record]; isRejection(cause) || isTopicFailure(cause) {
			return &recordError{topic: rows[i].topic, err: cause}
		}
	}
	return err
}
