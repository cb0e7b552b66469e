package state

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// A loader repeats one step. It sets a goal, which is the topic's high watermarks, and reads until its contents have
// reached that goal. The first goal is the load, Sync requests one, and otherwise a timer does. Between goals, a
// follower applies new records as they arrive, so that a goal usually needs no fetch.
//
// Tests cite these rules by number:
//
//  1. A goal is the high watermarks, not the last stable offsets. Committed records can lie behind an open transaction.
//  2. Go by the position of a fetch, not by the last record. A log can end in a marker, in aborted records or in a
//     compacted gap. kgo's consumer does not tell its position, so the loader sends its own fetches.
//  3. List the partitions for each goal, or the keys in a new one would be missed.
//  4. Start over if the topic's ID has changed, a position is outside the log, or the log was truncated. The contents
//     would otherwise outlive their records.
//  5. Start over after being cut off for longer than delete.retention.ms. Compaction may have removed a tombstone
//     that the view has not read, and its key would stay forever.
//  6. Show new contents only once they have reached a goal. Readers would otherwise miss keys that they had before.

// loader is one Run of a view.
type loader struct {
	tc           *transport.Client
	topic        string
	consumerOpts []kgo.Opt
	shared       *shared

	contents   *contents // nil until the topic's ID is known
	goal       *goal     // nil between goals
	follower   *follower
	contact    contact
	heldBy     *OpenTransactionError // the last that was named
	waitsSince time.Time             // when the first attempt at the goal ended
	warnings   transport.Warnings
}

// goal is where the topic's partitions ended at some time after setAt.
type goal struct {
	number     uint64
	setAt      time.Time
	ends       []int64
	tombstones int // that the contents had before
}

const (
	// listTimeout bounds the requests that set a goal, so that an outage shows in time.
	listTimeout = 5 * time.Second
	// rejectedAfter is how long a new topic or ACL may take to reach all brokers.
	rejectedAfter = 3 * time.Second
	// concurrentFetches bounds the memory of a load, since each returns up to a megabyte.
	concurrentFetches = 16
)

var retryBackoff = wait.Doubling(10*time.Millisecond, time.Second)

func (l *loader) run(ctx context.Context) error {
	defer func() { l.follower.stop() }()
	for attempts := 1; ; attempts++ {
		err := l.advance(ctx)
		if attempts == 1 {
			l.waitsSince = time.Now()
		}
		switch {
		case ctx.Err() != nil:
			return nil //nolint:nilerr // a stop is no error
		case l.isFatal(err):
			return explain(err)
		case err != nil:
			l.report(err)
			_ = wait.SleepUnlessClosed(ctx, retryBackoff.After(attempts), l.tc.Done()) // the next attempt notices either
			continue
		}
		timer := time.NewTimer(l.contact.interval())
		select {
		case <-timer.C:
		case <-l.shared.wake:
		case <-l.tc.Done():
		case <-ctx.Done():
		}
		timer.Stop()
		attempts = 0
	}
}

func (l *loader) isFatal(err error) bool {
	code, isKafkas := errors.AsType[*kerr.Error](err)
	isRejected := errors.Is(err, query.ErrTopicMissing) || isKafkas && !code.Retriable
	hasNeverLoaded := l.shared.contents.Load() == nil
	return errors.Is(err, kgo.ErrClientClosed) || isRejected && hasNeverLoaded && time.Since(l.waitsSince) >= rejectedAfter
}

func explain(err error) error {
	if errors.Is(err, query.ErrTopicMissing) {
		return fmt.Errorf("%w: check its name, or create it first", kerr.UnknownTopicOrPartition)
	}
	return err
}

func (l *loader) report(err error) {
	l.shared.setTrouble(err, l.waitsSince)
	if time.Since(l.waitsSince) >= reportAfter {
		l.log("the view is falling behind", "err", err)
	}
}

func (l *loader) log(msg string, keyvals ...any) {
	l.tc.LoggerOf("state").Log(l.warnings.Level(msg), msg, append([]any{"topic", l.topic}, keyvals...)...)
}

// advance sets a goal unless there is one, and returns nil if it has reached that.
func (l *loader) advance(ctx context.Context) error {
	if l.goal == nil || l.firstBehind() >= 0 { // the follower may have reached it
		if err := l.read(ctx); err != nil {
			return err
		}
	}
	l.shared.publish(l.contents, l.goal)
	l.contents.forgetTombstones(l.goal.tombstones)
	l.goal = nil
	return nil
}

func (l *loader) read(ctx context.Context) error {
	ends, err := l.listEnds(ctx)
	if err != nil {
		return err
	}
	var fetches errgroup.Group
	fetches.SetLimit(concurrentFetches)
	for i, position := range l.contents.currentPositions() {
		if partition := int32(i); position < l.goal.ends[i] {
			fetches.Go(func() error {
				return ends.Read(ctx, partition, position, l.goal.ends[i], func(records []*kgo.Record, next int64) {
					l.contents.apply(partition, records, next)
				})
			})
		}
	}
	if err := fetches.Wait(); errors.Is(err, kerr.OffsetOutOfRange) {
		l.startOver(errOutsideLog)
		return errOutsideLog
	} else if err != nil {
		return err
	}
	l.contact.renew()
	l.follow(ctx)
	if partition := l.firstBehind(); partition >= 0 {
		return l.nameOpenTransaction(ctx, ends, partition)
	}
	return nil
}

var (
	errRecreated  = errors.New("the topic was deleted and recreated")
	errOutsideLog = errors.New("records were deleted before the view had read them")
	errTruncated  = errors.New("the topic has lost records that the view has read")
	errCutOff     = errors.New("the view was cut off for longer than the topic's delete.retention.ms")
)

// listEnds makes sure that there are contents which fit the topic, and a goal for them.
func (l *loader) listEnds(ctx context.Context) (*query.Ends, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	next := l.goal
	if next == nil {
		next = &goal{number: l.shared.nextGoal(), setAt: time.Now()}
	}
	// The follower continues meanwhile, so only what it has read by now can be compared with the ends.
	var positions []int64
	tombstones := 0
	if l.contents != nil {
		positions, tombstones = l.contents.currentPositions(), l.contents.countTombstones()
	}
	ends, err := query.ListEnds(ctx, l.tc, l.topic)
	if err == nil {
		err = l.contact.learnRetention(ctx, l.tc, l.topic)
	}
	if err == nil && l.contents == nil {
		err = l.checkACL(ctx)
	}
	if err != nil {
		return nil, err
	}
	if reason := l.misfit(ends, positions); reason != nil {
		l.startOver(reason)
	}
	if l.contents == nil {
		l.contents, tombstones = newContents(ends.ID), 0
		l.contact.renew()
		l.shared.setLoading(l.contents)
	}
	if l.goal == nil {
		l.contents.grow(len(ends.HighWatermarks))
		next.ends, next.tombstones = ends.HighWatermarks, tombstones
		l.goal = next
	}
	return ends, nil
}

// checkACL is for an empty topic, whose load needs no fetch.
func (l *loader) checkACL(ctx context.Context) error {
	forbidden, err := query.Forbidden(ctx, l.tc, kmsg.ACLOperationRead, l.topic)
	if len(forbidden) > 0 {
		return transport.DeniedTopic(kerr.TopicAuthorizationFailed, kmsg.ACLOperationRead, l.topic)
	}
	return err
}

// misfit returns why the contents cannot be continued (rules 4 and 5), or nil.
func (l *loader) misfit(ends *query.Ends, positions []int64) error {
	_, hasLostData := errors.AsType[*kgo.ErrDataLoss](l.follower.failure())
	for i, end := range ends.HighWatermarks {
		hasLostData = hasLostData || i < len(positions) && positions[i] > end
	}
	switch {
	case l.contents == nil:
		return nil
	case l.contents.topicID != ends.ID, len(ends.HighWatermarks) < len(positions):
		return errRecreated
	case hasLostData:
		return errTruncated
	case l.contact.mayHaveMissedTombstones():
		return errCutOff
	}
	return nil
}

func (l *loader) startOver(reason error) {
	l.log("the view loads its topic again, and serves its old contents until then", "reason", reason)
	l.follower.stop()
	l.contents, l.goal, l.follower = nil, nil, nil
}

// follow makes sure that a follower runs on all partitions. One that has lost data stays, for misfit to find.
func (l *loader) follow(ctx context.Context) {
	err := l.follower.failure()
	_, hasLostData := errors.AsType[*kgo.ErrDataLoss](err)
	isUpToDate := l.follower != nil && err == nil && l.follower.partitions == len(l.goal.ends)
	if isUpToDate || hasLostData {
		return
	}
	if err != nil {
		l.log("the view's consumer has failed, and is restarted", "err", err)
	}
	l.follower.stop()
	l.follower = startFollower(ctx, l.consumerOpts, l.topic, l.contents)
}

// firstBehind returns a partition that has not reached the goal, or -1.
func (l *loader) firstBehind() int32 {
	positions := l.contents.currentPositions()
	for i, end := range l.goal.ends {
		if positions[i] < end {
			return int32(i)
		}
	}
	return -1
}

// nameOpenTransaction returns the error for a partition whose last fetch has returned nothing. Most transactions end
// in a moment, so it looks up only the producer of one that has lasted.
func (l *loader) nameOpenTransaction(ctx context.Context, ends *query.Ends, partition int32) error {
	open := &OpenTransactionError{Partition: partition, Offset: l.contents.currentPositions()[partition], ProducerID: -1}
	switch isSame := l.heldBy != nil && l.heldBy.Partition == partition && l.heldBy.Offset == open.Offset; {
	case !isSame:
		l.heldBy = open
	case l.heldBy.ProducerID < 0 && time.Since(l.goal.setAt) >= time.Second:
		ctx, cancel := context.WithTimeout(ctx, listTimeout)
		defer cancel()
		open.ProducerID, open.TransactionalID, _ = ends.WriterAt(ctx, partition, open.Offset) // the next attempt tries again
		l.heldBy = open
	}
	return l.heldBy
}
