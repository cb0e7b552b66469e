package state

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/changelog"
)

// This file is one attempt of a loader at its goal: it lists the topic's ends, checks that the contents still fit the
// topic, and fetches. loader.go repeats the attempts, and has the rules that the comments here cite by number.

// listTimeout bounds the requests that set a goal, so that an outage shows in time.
const listTimeout = 5 * time.Second

// read makes one attempt at the goal, and returns nil if the current round is complete.
func (l *loader) read(ctx context.Context) error {
	began := time.Now()
	ends, err := l.listEnds(ctx)
	if err != nil {
		return err
	}
	err = l.fetchToGoal(ctx, ends)
	if errors.Is(err, kerr.OffsetOutOfRange) {
		l.startOver(errOutsideLog)
		return errOutsideLog
	}
	if err != nil {
		return err
	}
	if l.clock.mayHaveMissedTombstones() {
		if !l.wasTooSlow {
			l.wasTooSlow = true
			l.startOver(errCutOff)
			return errCutOff
		}
		l.log("the view may keep deleted keys, because it loads for longer than the topic's delete.retention.ms; raise that setting")
		began = time.Now()
	}
	l.clock.caughtUpAt = began
	if l.needsNewFollower() {
		l.restartFollower(ctx)
	}
	if partition := l.firstBehind(); partition >= 0 && !l.goal.isCatchingUp() {
		return l.openTransactionError(ctx, ends, partition)
	}
	return nil
}

// needsNewFollower reports whether there is no follower yet, or the topic has partitions that it does not consume. A
// follower that has lost data stays, so that the next attempt sees its error and starts over.
func (l *loader) needsNewFollower() bool {
	if l.follower == nil {
		return true
	}
	lacksPartitions := l.follower.partitions < len(l.goal.ends)
	return lacksPartitions && !l.follower.hasLostData()
}

// fetchToGoal reads each partition up to the goal, or up to an open transaction.
func (l *loader) fetchToGoal(ctx context.Context, ends *query.Ends) error {
	var fetches errgroup.Group
	fetches.SetLimit(changelog.ConcurrentFetches)
	for i, position := range l.contents.currentPositions() {
		partition := int32(i)
		end := l.goal.ends[i]
		if position >= end {
			continue
		}
		fetches.Go(func() error {
			return ends.Read(ctx, partition, position, end, func(records []*kgo.Record, next int64) {
				l.contents.apply(partition, records, next)
				l.shared.advance()
			})
		})
	}
	return fetches.Wait()
}

// The reasons to start over.
var (
	errRecreated  = errors.New("the topic was deleted and recreated")
	errOutsideLog = errors.New("records were deleted before the view had read them")
	errTruncated  = errors.New("the topic has lost records that the view has read")
	errCutOff     = errors.New("the view was cut off or behind for longer than the topic's delete.retention.ms")
)

// listEnds lists the topic's high watermarks (rules 1 and 3 in loader.go). If it succeeds, l.contents fit the topic,
// and l.goal has an end for each partition. It creates either of them if that is nil, and replaces contents that do
// not fit.
func (l *loader) listEnds(ctx context.Context) (*query.Ends, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	next := l.goal
	if next == nil {
		next = &goal{number: l.shared.nextGoal(), setAt: time.Now()}
	}
	// The follower continues meanwhile, so only what it has read by now can be compared with the ends.
	var positions []int64
	if l.contents != nil {
		positions = l.contents.currentPositions()
	}
	if l.contents != nil && l.goal == nil {
		next.tombstones = l.contents.countTombstones()
		next.holes = l.contents.countHoles()
	}
	ends, err := query.ListEnds(ctx, l.tc, l.topic)
	if err == nil {
		err = l.clock.learnRetention(ctx, l.tc, l.topic)
	}
	if err == nil && l.contents == nil {
		err = l.checkACL(ctx)
	}
	if err != nil {
		return nil, err
	}
	if reason := l.reasonToStartOver(ends, positions); reason != nil {
		l.startOver(reason)
	}
	if l.contents == nil {
		l.contents = newContents(ends.ID)
		next = &goal{number: next.number, setAt: next.setAt}
		l.clock.caughtUpAt = time.Now()
		l.shared.setLoading(l.contents)
	}
	l.goal = next
	l.contents.grow(len(ends.HighWatermarks))
	l.goal.fitTo(ends.HighWatermarks)
	return ends, nil
}

// checkACL fails if the user may not read the topic. The load of an empty topic sends no fetch, so it would succeed
// without the READ ACL.
func (l *loader) checkACL(ctx context.Context) error {
	forbidden, err := query.Forbidden(ctx, l.tc, kmsg.ACLOperationRead, l.topic)
	if len(forbidden) > 0 {
		return transport.DeniedTopic(kerr.TopicAuthorizationFailed, kmsg.ACLOperationRead, l.topic)
	}
	return err
}

// reasonToStartOver returns why the contents cannot be continued (rules 4 and 5), or nil. positions are those of the
// contents before ends was listed.
func (l *loader) reasonToStartOver(ends *query.Ends, positions []int64) error {
	if l.contents == nil {
		return nil
	}
	hasLostPartitions := len(ends.HighWatermarks) < len(positions)
	switch {
	case l.contents.topicID != ends.ID, hasLostPartitions:
		return errRecreated
	case l.follower.hasLostData(), isBeyond(positions, ends.HighWatermarks):
		return errTruncated
	case l.goal.isCatchingUp(): // a catch-up continues a read, and read applies rule 5 at its end
		return nil
	case l.clock.mayHaveMissedTombstones():
		return errCutOff
	}
	return nil
}

// isBeyond reports whether some partition's position is past its end. ends must have at least as many partitions.
func isBeyond(positions, ends []int64) bool {
	for i, position := range positions {
		if position > ends[i] {
			return true
		}
	}
	return false
}

// startOver drops the loader's contents, goal and follower, so that the topic is loaded again. Readers keep the old
// contents until then.
func (l *loader) startOver(reason error) {
	l.log("the view loads its topic again, and serves its old contents until then", "reason", reason)
	l.follower.stop()
	l.follower = nil
	l.contents = nil
	l.goal = nil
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

// openTransactionError returns the error for a partition whose last fetch has returned nothing. Most transactions end
// in a moment, so it looks up the producer only if the same transaction has stopped the previous attempt too, and the
// goal is a second old.
func (l *loader) openTransactionError(ctx context.Context, ends *query.Ends, partition int32) error {
	open := &OpenTransactionError{Partition: partition, Offset: l.contents.currentPositions()[partition], ProducerID: -1}
	isSame := l.openTxn != nil && l.openTxn.Partition == partition && l.openTxn.Offset == open.Offset
	switch {
	case !isSame:
		l.openTxn = open
	case l.openTxn.ProducerID < 0 && time.Since(l.goal.setAt) >= time.Second:
		ctx, cancel := context.WithTimeout(ctx, listTimeout)
		defer cancel()
		open.ProducerID, open.TransactionalID, _ = ends.WriterAt(ctx, partition, open.Offset) // after a failure, the next attempt tries again
		l.openTxn = open
	}
	return l.openTxn
}
