package claimlog

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

var (
	// ErrLost means that the topic was deleted or recreated, or has lost records. Its claims are
	// gone, so it is no longer known which records are done.
	ErrLost = errors.New("the claim log is lost")
	// ErrConfig means that records could be processed twice or skipped until an operator fixes the
	// setup.
	ErrConfig = errors.New("the claim log is misconfigured")
)

// errReset means that a group was rewound to records that are done.
var errReset = fmt.Errorf("%w: the share group's offsets were reset, or the group was deleted, and all records that are done would be skipped; call BumpGeneration to process them again", ErrConfig)

// errWaiting is the reason reported while a claim waits for an earlier one.
var errWaiting = errors.New("an earlier transaction that claimed the same records is still open")

// Log is a share group member's handle to a claim log. It reads the topic only on demand. It is
// safe for concurrent use.
type Log struct {
	tc    *transport.Client
	topic string
	group string

	observe func(*View, *kgo.Record, Record) // called with each entry that was applied; see Inspect

	reading chan struct{} // a semaphore that is held while reading the topic; see lockReading

	// noStartSince is since when the brokers have reported no start offset for a partition that had one, or
	// zero. It survives a canceled CheckProgress. See startTimeout.
	noStartSince time.Time

	background   sync.WaitGroup  // counts the goroutines that Close waits for
	trimWarnedAt time.Time       // when a failed trim was last logged; used only by the trimming goroutine
	closing      context.Context // canceled by Close
	close        context.CancelFunc
	spread       float64 // jitter factor for this member's checkpoints, between 1 and 2

	mu        sync.Mutex // guards what follows
	id        [16]byte   // the ID of the log's topic
	view      *View      // nil until Open has succeeded
	fetches   int        // number of fetches started
	lastAtEnd int        // the number of the latest fetch that reached the end of the log
	growth    growth     // what was appended since the last checkpoint; determines when to trim
	overdue   overdue    // how long the oldest open claim has waited for its marker, which may be lost

	// committed locates the last claim of the member's last committed transaction, or is nil. If the next claim is two
	// offsets later, applyOwn infers the commit marker between them, and saves a Fetch.
	committed *ownClaim
	// disruptions is the client's count of disruptions when applyOwn last read it. If the count has changed, that marker
	// may be lost, so applyOwn infers nothing.
	disruptions uint64

	topics map[string]bool // the group's input topics that have passed CheckProgress
	writer *kgo.Client     // produces outside transactions; nil before the first write

	// firstListed has each topic's partitions at this member's first survey of it.
	firstListed map[string]map[Partition]bool

	// generation is the group's highest generation in earlier views. Claims carry it while a new view has
	// yet to read that far.
	generation int64
}

// New returns the log in a topic for a group. It does no I/O.
func New(tc *transport.Client, topic, group string) *Log {
	l := &Log{
		tc:      tc,
		topic:   topic,
		group:   group,
		reading: make(chan struct{}, 1),
		spread:  1 + rand.Float64(),
		topics:  make(map[string]bool),

		firstListed: make(map[string]map[Partition]bool),
	}
	l.observe = func(*View, *kgo.Record, Record) {}
	l.closing, l.close = context.WithCancel(context.Background())
	return l
}

// Topic returns the name of the log's topic.
func (l *Log) Topic() string { return l.topic }

// Open checks the topic and reads its contents. It must succeed before any other call, and may be
// retried.
func (l *Log) Open(ctx context.Context) error {
	if l.isOpen() {
		return nil
	}
	t, err := l.find(ctx)
	if err != nil {
		return err
	}
	if err := l.lockReading(ctx); err != nil {
		return err
	}
	l.mu.Lock()
	l.id = t.ID
	l.mu.Unlock()
	err = l.begin(ctx)
	l.unlockReading()
	if err != nil {
		return err
	}
	return l.readUntil(ctx, func() bool { return !l.view.IsNew() })
}

func (l *Log) isOpen() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.view != nil && l.view.isWhole()
}

// lockReading waits until no other call reads the topic, or ctx is done. After it has returned nil, the
// caller must call unlockReading.
func (l *Log) lockReading(ctx context.Context) error {
	select {
	case l.reading <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (l *Log) unlockReading() { <-l.reading }

// fetchWait is how long a broker may hold a Fetch at the end of the log. The Fetch returns as
// soon as the awaited entry is appended. The wait is short because the Fetches of all members on
// one netclient share a connection.
const fetchWait = 100 * time.Millisecond

// readUntil reads the log until done returns true. done is called with mu held.
func (l *Log) readUntil(ctx context.Context, done func() bool) error {
	isDone := func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return !l.view.HasLostEntries() && done() // read returns the error for lost entries
	}
	for !isDone() {
		if err := l.lockReading(ctx); err != nil {
			return err
		}
		var err error
		if !isDone() { // another call may have read the entries meanwhile
			err = l.read(ctx, fetchWait)
		}
		l.unlockReading()
		if err != nil {
			return err
		}
	}
	return nil
}

// ReadToEnd reads the log up to its current end.
func (l *Log) ReadToEnd(ctx context.Context) error {
	l.mu.Lock()
	before := l.fetches
	l.mu.Unlock()
	for {
		if err := l.lockReading(ctx); err != nil {
			return err
		}
		l.mu.Lock()
		done := l.lastAtEnd > before && l.view.isWhole()
		l.mu.Unlock()
		var err error
		if !done {
			err = l.read(ctx, 0)
		}
		l.unlockReading()
		if done || err != nil {
			return err
		}
	}
}

// ReadMore reads new entries, waiting up to fetchWait for some to arrive.
func (l *Log) ReadMore(ctx context.Context) error {
	if err := l.lockReading(ctx); err != nil {
		return err
	}
	defer l.unlockReading()
	return l.read(ctx, fetchWait)
}

// read fetches from the log once. The caller holds l.reading.
func (l *Log) read(ctx context.Context, wait time.Duration) error {
	l.mu.Lock()
	l.fetches++
	fetchNumber := l.fetches
	from := transport.Position{Topic: l.topic, TopicID: l.id, Offset: l.view.Next()}
	l.mu.Unlock()
	var fp kgo.FetchPartition
	var next int64
	err := l.atLeader(ctx, "reading", func(leader int32) (moved bool, err error) {
		fp, next, err = l.tc.Fetch(ctx, leader, from, wait)
		return errors.Is(err, transport.ErrLeaderMoved), err
	})
	switch {
	case errors.Is(err, kerr.OffsetOutOfRange):
		return l.begin(ctx) // another member trimmed entries that this one had not read
	case err != nil:
		return err
	}
	reachedEnd := next >= fp.HighWatermark
	if reachedEnd {
		defer l.resolveOverdue() // after mu is released
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range fp.Records {
		if err := l.apply(r); err != nil {
			return err
		}
	}
	l.view.SkipTo(next)
	if l.view.HasLostEntries() {
		return fmt.Errorf("%w: records of topic %q that no checkpoint covers were deleted, by retention or manually", ErrLost, l.topic)
	}
	if reachedEnd {
		l.lastAtEnd = fetchNumber
	}
	l.trimIfDue()
	return nil
}

// apply applies a record of the log to the view. mu is held.
func (l *Log) apply(r *kgo.Record) error {
	if committed, ok := transport.TxnMarker(r); ok {
		l.view.Marker(r.Offset, r.ProducerID, committed)
		l.observe(l.view, r, Record{})
		return nil
	}
	if r.Attrs.IsControl() {
		return nil
	}
	rec, err := Decode(r.Value)
	if err != nil {
		return fmt.Errorf("%w: offset %d of topic %q: %w", ErrConfig, r.Offset, l.topic, err)
	}
	producer := r.ProducerID
	if !r.Attrs.IsTransactional() {
		producer = -1
	}
	l.view.Record(r.Offset, producer, rec)
	l.growth.add(rec, len(r.Value))
	l.observe(l.view, r, rec)
	return nil
}

// begin creates a new view at the start of the log, initially or after unread entries were
// deleted. The caller holds l.reading.
func (l *Log) begin(ctx context.Context) error {
	start, err := l.offset(ctx, request.Earliest)
	if err != nil {
		return err
	}
	end, err := l.offset(ctx, request.Latest) // queried second: a checkpoint is written before the start offset advances
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.view != nil && l.view.Next() > end {
		return fmt.Errorf("%w: topic %q ends at offset %d, but previously reached offset %d; check for an unclean leader election", ErrLost, l.topic, end, l.view.Next())
	}
	if l.view != nil {
		l.generation = max(l.generation, l.view.Generation(l.group))
	}
	l.view = NewView(start, end)
	return nil
}

// Validate blocks until it is known whether the transaction that wrote rec, which came from Claim, may commit.
// producerID and offset identify the record.
func (l *Log) Validate(ctx context.Context, rec Record, producerID, offset int64) (res Validation, err error) {
	if offset < 0 { // as with DUPLICATE_SEQUENCE_NUMBER: no claim would count as an earlier one
		return res, fmt.Errorf("the broker did not report the claim's offset in topic %q; call Abort and retry", l.topic)
	}
	if _, err := l.leader(ctx); err != nil {
		return res, err // the claim may have been written to a new topic of the same name
	}
	l.applyOwn(rec, ownClaim{producerID, offset})
	wait := transport.NewWaitLog(l.tc.Logger(), "another transaction to end")
	err = l.readUntil(ctx, func() bool {
		res = l.view.Validate(rec.Claim, producerID, offset)
		isRejected := len(res.Done) > 0 || res.Outdated
		mustWait := res.Waiting && !isRejected
		if mustWait {
			wait.Failed(errWaiting, "group", l.group)
		}
		return !res.Unread && !mustWait
	})
	if err == nil {
		wait.Over()
	} else if res.Waiting && ctx.Err() != nil {
		err = fmt.Errorf("%w: %w", err, errWaiting)
	}
	return res, err
}

// Known returns which of the records are done, and which an open transaction has claimed. While
// the log is being reread from its start, nothing is known, and all count as claimed.
func (l *Log) Known(p Partition, records Ranges) (done, claimed Ranges) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.view.isWhole() {
		return nil, records
	}
	return l.view.Done(l.group, p, records), l.view.Claimed(l.group, p, records)
}

// Claim returns a record with a claim of the group on records, and a note of the offsets in empty, which have no record.
func (l *Log) Claim(records, empty map[Partition]Ranges) Record {
	generation := l.currentGeneration()
	return Record{
		Claim:      &Claim{Group: l.group, Generation: generation, Records: records},
		Checkpoint: noteOf(l.group, generation, empty),
	}
}

// currentGeneration returns the generation that the member's records carry. mu is not held.
func (l *Log) currentGeneration() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(l.generation, l.view.Generation(l.group))
}
