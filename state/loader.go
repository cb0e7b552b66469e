package state

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/changelog"
)

// A loader repeats one step. It sets a goal, which is the topic's high watermarks, and reads until its contents have
// reached that goal. The first goal is the load, Sync requests one, and otherwise a timer does. Between goals, a
// follower applies new records as they arrive, so that a goal usually needs no fetch.
//
// This file sets the goals, retries, and reports the result. attempt.go has the requests of one attempt.
//
// Tests cite these rules by number:
//
//  1. A goal is the high watermarks, not the last stable offsets. Committed records can lie behind an open transaction.
//  2. Go by the position of a fetch, not by the last record. A log can end in a marker, in aborted records or in a
//     compacted gap. kgo's consumer does not tell its position, so the loader sends its own fetches.
//  3. List the partitions and their ends for each attempt at a goal. Otherwise the keys in a new partition would be
//     missed, and a truncated one would never reach its goal.
//  4. Start over if the topic's ID has changed, a position is outside the log, or the log was truncated. The contents
//     would otherwise outlive their records.
//  5. Start over after being cut off or behind for longer than delete.retention.ms. Compaction may have removed a
//     tombstone that the view has not read, and its key would stay forever. If the new load takes that long too,
//     warn instead, or the view would never load.
//  6. Show new contents only once they have reached a goal. Readers would otherwise miss keys that they had before.
//  7. If offsets were absent on the way to a goal, list the ends again and catch up before reporting it. Compaction may
//     have removed a record before the goal in favor of one beyond it, and the view would lack that key: see goal.go.

// loader is one Run of a view. Only Run's goroutine assigns its fields. The follower's goroutine also uses warnings,
// which has its own mutex.
type loader struct {
	tc           *transport.Client
	topic        string
	consumerOpts []kgo.Opt // the options of the follower's client
	shared       *shared

	// contents is what the loader reads into. It is nil until the topic's ID is known, and again after startOver.
	contents *contents
	// goal is what the loader is reading toward, or nil between goals.
	goal *goal
	// follower applies new records to contents. It is nil until the fetches of an attempt have succeeded.
	follower *follower
	clock    tombstoneClock
	// wasTooSlow is set once a read for the current goal has outlasted the tombstones' retention. The next such read
	// then warns instead of starting over (rule 5).
	wasTooSlow bool
	// openTxn is the last open transaction that has stopped a read. It is kept to look up its producer only once.
	openTxn  *OpenTransactionError
	warnings transport.Warnings
}

// run reaches one goal after another, until ctx is done or an error ends the view.
func (l *loader) run(ctx context.Context) error {
	defer func() { l.follower.stop() }()
	for ctx.Err() == nil {
		if err := l.reachGoal(ctx); err != nil {
			return err
		}
		timer := time.NewTimer(l.clock.untilNextGoal())
		select {
		case <-timer.C:
		case <-l.shared.wake:
		case <-l.tc.Done():
		case <-ctx.Done():
		}
		timer.Stop()
	}
	return nil
}

// reachGoal sets a goal, and returns once it is reached or ctx is done. An error ends Run.
func (l *loader) reachGoal(ctx context.Context) error {
	l.shared.advance()
	for attempt := 1; ; attempt++ {
		err := l.read(ctx)
		if ctx.Err() != nil {
			return nil //nolint:nilerr // a stop is no error
		}
		if l.follower.needsRestart() { // whatever the error, so that one offline partition does not freeze the others
			l.log("the view's consumer has failed, and is restarted", "err", l.follower.failure())
			l.restartFollower(ctx)
		}
		if err != nil {
			if fatal := l.report(err); fatal != nil {
				return fatal
			}
			isReached := l.awaitFollower(ctx, changelog.RetryBackoff.After(attempt))
			if !isReached {
				continue
			}
		}
		isCatchingUp := l.catchUpIfNeeded()
		if !isCatchingUp {
			l.finishGoal()
			return nil
		}
	}
}

// finishGoal shows the contents to the readers (rule 6), and frees the tombstones that are older than the goal.
func (l *loader) finishGoal() {
	l.shared.publish(l.contents, l.goal)
	l.contents.forgetTombstones(l.goal.tombstones)
	l.goal = nil
	l.wasTooSlow = false
}

// catchUpIfNeeded begins another round if the view has passed holes on its way to the goal (rule 7), and reports
// whether it has begun one.
func (l *loader) catchUpIfNeeded() bool {
	holes := l.contents.countHoles()
	switch {
	case holes == l.goal.holes:
		return false
	case l.goal.catchUps == maxCatchUps:
		l.log("the view may lack some keys until it has caught up, because compaction or aborted transactions keep leaving holes in what it reads")
		return false
	}
	l.goal.beginCatchUp(holes)
	return true
}

// report shows in the status why an attempt has failed, and logs that once the view is stalled. It returns an error if
// Run must end.
func (l *loader) report(err error) (fatal error) {
	stalledFor := l.shared.setObstacle(err)
	hasLoaded := l.shared.contents.Load() != nil
	// A new topic or ACL needs time to reach all brokers, and a view that has loaded waits out any rejection.
	isRejectionFinal := stalledFor >= changelog.PropagationTime && !hasLoaded
	code, isKafkaError := errors.AsType[*kerr.Error](err)
	isRejected := isKafkaError && !code.Retriable
	switch {
	case isRejectionFinal && errors.Is(err, query.ErrTopicMissing):
		return fmt.Errorf("%w: check its name, or create it first", kerr.UnknownTopicOrPartition)
	case isRejectionFinal && isRejected, errors.Is(err, kgo.ErrClientClosed):
		return err
	case stalledFor >= changelog.StalledAfter:
		l.log("the view is falling behind", "err", err)
	}
	return nil
}

// awaitFollower waits out the backoff after a failed attempt. It returns true early if the follower brings the contents
// to the goal meanwhile, as it does when an open transaction ends.
func (l *loader) awaitFollower(ctx context.Context, backoff time.Duration) (isReached bool) {
	var applied <-chan struct{}
	areEndsListed := l.goal != nil && l.goal.ends != nil
	if l.follower != nil && areEndsListed {
		applied = l.follower.applied
	}
	timer := time.NewTimer(backoff)
	defer timer.Stop()
	for {
		select {
		case <-applied:
			if l.firstBehind() < 0 {
				return true
			}
		case <-timer.C:
			return false
		case <-ctx.Done():
			return false
		}
	}
}

// restartFollower replaces the follower, if there is one, with one that continues from the contents' positions.
func (l *loader) restartFollower(ctx context.Context) {
	l.follower.stop()
	l.follower = startFollower(ctx, l.consumerOpts, l.topic, l.contents, func(err error) {
		l.log("the view's consumer is retrying a request", "err", err)
	})
}

// log writes a warning that names the topic. l.warnings lowers the level of a message that repeats.
func (l *loader) log(msg string, keyvals ...any) {
	l.tc.LoggerOf("state").Log(l.warnings.Level(msg), msg, append([]any{"topic", l.topic}, keyvals...)...)
}
