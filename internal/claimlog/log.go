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

	"github.com/ktxn/ktxn/internal/transport"
)

var (
	// ErrLost is the cause if the topic was deleted or made again, or has lost records. The
	// claims in it are gone, and nobody knows any more which records are done.
	ErrLost = errors.New("the claim log is lost")
	// ErrConfig is the cause if records could be processed twice, or skipped, until somebody
	// changes something.
	ErrConfig = errors.New("the claim log cannot be used like this")
)

// errReset is the cause if a group has gone back to records that are done.
var errReset = fmt.Errorf("%w: the share group's offsets were reset, or the group was deleted, and all records that are done would be skipped; call BumpGeneration to process them again", ErrConfig)

// errWaiting is what the log says of a claim that waits.
var errWaiting = errors.New("the transaction that has claimed the same records before is still open")

// Log is a claim log as a member of a share group uses it. It reads the topic only when somebody
// wants to know something. It is safe for concurrent use.
type Log struct {
	tc    *transport.Client
	topic string
	group string

	turn chan struct{} // held by who reads the topic

	noStartSince time.Time // see startPatience; outlasts a CheckProgress whose context ends

	shortening   sync.WaitGroup
	warnedLongAt time.Time // used by who shortens the log
	closing      context.Context
	close        context.CancelFunc
	spread       float64 // how much later than others this member writes checkpoints

	mu        sync.Mutex // guards what follows
	id        [16]byte   // of the topic
	view      *View      // nil until Open has succeeded
	fetches   int        // how many have begun
	lastAtEnd int        // the last of them that found nothing more
	growth    growth
	committed *ownClaim       // the member's last committed claim
	topics    map[string]bool // that the group reads
	writer    *kgo.Client     // of checkpoints

	generation      int64 // of the group in earlier views, for claims made before the new one is read
	warnedUnclaimed bool
}

// New returns the log in a topic for a group. It does no I/O.
func New(tc *transport.Client, topic, group string) *Log {
	l := &Log{tc: tc, topic: topic, group: group, turn: make(chan struct{}, 1), spread: 1 + rand.Float64(), topics: make(map[string]bool)}
	l.closing, l.close = context.WithCancel(context.Background())
	return l
}

// Topic returns the name of the log's topic.
func (l *Log) Topic() string { return l.topic }

// Open checks the topic, and reads what it has. It must succeed before any other call. If it
// fails, it may be repeated.
func (l *Log) Open(ctx context.Context) error {
	if l.isOpen() {
		return nil
	}
	t, err := l.find(ctx)
	if err != nil {
		return err
	}
	if err := l.take(ctx); err != nil {
		return err
	}
	l.mu.Lock()
	l.id = t.ID
	l.mu.Unlock()
	err = l.begin(ctx)
	l.release()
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

func (l *Log) take(ctx context.Context) error {
	select {
	case l.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (l *Log) release() { <-l.turn }

// fetchWait is how long a broker may hold a Fetch at the end of the log. What is waited for is
// written there, so that it ends the wait. It is short, since the Fetches of all members on one
// netclient share a connection.
const fetchWait = 100 * time.Millisecond

// readUntil reads the log until done holds, which is called with mu.
func (l *Log) readUntil(ctx context.Context, done func() bool) error {
	holds := func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return !l.view.HasGap() && done() // read reports a gap
	}
	for !holds() {
		if err := l.take(ctx); err != nil {
			return err
		}
		var err error
		if !holds() { // another call may have read it
			err = l.read(ctx, fetchWait)
		}
		l.release()
		if err != nil {
			return err
		}
	}
	return nil
}

// ReadToEnd reads what the log has now.
func (l *Log) ReadToEnd(ctx context.Context) error {
	l.mu.Lock()
	before := l.fetches
	l.mu.Unlock()
	for {
		if err := l.take(ctx); err != nil {
			return err
		}
		l.mu.Lock()
		done := l.lastAtEnd > before && l.view.isWhole()
		l.mu.Unlock()
		var err error
		if !done {
			err = l.read(ctx, 0)
		}
		l.release()
		if done || err != nil {
			return err
		}
	}
}

// ReadMore waits until the log has more than was read, or for a moment.
func (l *Log) ReadMore(ctx context.Context) error {
	if err := l.take(ctx); err != nil {
		return err
	}
	defer l.release()
	return l.read(ctx, fetchWait)
}

// read reads one piece of the log. The caller has taken the turn.
func (l *Log) read(ctx context.Context, wait time.Duration) error {
	l.mu.Lock()
	l.fetches++
	this := l.fetches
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
		return l.begin(ctx) // another member has deleted what this one has not read
	case err != nil:
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range fp.Records {
		if err := l.apply(r); err != nil {
			return err
		}
	}
	l.view.SkipTo(next)
	if l.view.HasGap() {
		return fmt.Errorf("%w: records of topic %q were deleted that no checkpoint covers, by retention or by hand", ErrLost, l.topic)
	}
	if next >= fp.HighWatermark {
		l.lastAtEnd = this
	}
	l.shortenIfDue()
	return nil
}

// apply has the view take a record of the log. mu is held.
func (l *Log) apply(r *kgo.Record) error {
	if committed, ok := transport.TxnMarker(r); ok {
		l.view.Marker(r.Offset, r.ProducerID, committed)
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
	return nil
}

// begin begins a new view at the start of the log, after entries were deleted unread. The
// caller has taken the turn.
func (l *Log) begin(ctx context.Context) error {
	start, err := l.offset(ctx, earliest)
	if err != nil {
		return err
	}
	end, err := l.offset(ctx, latest) // after the start: the checkpoint came before that was moved
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.view != nil && l.view.Next() > end {
		return fmt.Errorf("%w: topic %q ends at offset %d, but has had records up to %d; was there an unclean election?", ErrLost, l.topic, end, l.view.Next())
	}
	if l.view != nil {
		l.generation = max(l.generation, l.view.Generation(l.group))
	}
	l.view = NewView(start, end)
	return nil
}

// Validate waits until it is known whether a transaction with a claim may be committed, which the
// producer id has written at offset.
func (l *Log) Validate(ctx context.Context, claim *Claim, producerID, offset int64) (j Validation, err error) {
	if offset < 0 { // as with DUPLICATE_SEQUENCE_NUMBER: no claim would count as an earlier one
		return j, fmt.Errorf("the broker has not said at which offset of topic %q it wrote the claim; Abort, and try again", l.topic)
	}
	if _, err := l.leader(ctx); err != nil {
		return j, err // the claim may have been written to a new topic of the same name
	}
	l.takeOwn(claim, ownClaim{producerID, offset})
	wait := transport.NewWaitLog(l.tc.Logger(), "another transaction to end")
	err = l.readUntil(ctx, func() bool {
		j = l.view.Validate(claim, producerID, offset)
		open := j.Waiting && len(j.Done) == 0 && !j.Outdated
		if open {
			wait.Failed(errWaiting, "group", l.group)
		}
		return !j.Unread && !open
	})
	if err == nil {
		wait.Over()
	} else if j.Waiting && ctx.Err() != nil {
		err = fmt.Errorf("%w: %w", err, errWaiting)
	}
	return j, err
}

// Known returns which of the records are done, and which an open transaction has claimed. While the
// log is read from its start again, nothing is known, and all count as claimed.
func (l *Log) Known(p Partition, records Ranges) (done, claimed Ranges) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.view.isWhole() {
		return nil, records
	}
	return l.view.Done(l.group, p, records), l.view.Claimed(l.group, p, records)
}

// Claim returns a claim of the group on records.
func (l *Log) Claim(records map[Partition]Ranges) *Claim {
	l.mu.Lock()
	defer l.mu.Unlock()
	return &Claim{Group: l.group, Generation: max(l.generation, l.view.Generation(l.group)), Records: records}
}
