package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
)

// health is what a membership knows about why it cannot fetch. kgo retries most failures without reporting them, so
// the membership also runs checks of its own.
type health struct {
	isJoined     bool      // kgo has called OnPartitionsAssigned, and has not called OnPartitionsLost since
	joiningSince time.Time // since when the member can do nothing until it has joined; otherwise zero
	groupErr     error     // kgo's last group error since the member had the offsets of all its partitions
	// starting has the assigned partitions that wait for their offsets, and when each was assigned. Getting the
	// offsets may take several sessions.
	starting   map[partitionKey]time.Time
	assignedAt time.Time // when the last session began, after the delay of paceRestarts

	problem       error // what the last check has found, if that persists
	isUnreachable bool  // the problem is that no broker responds

	notice      error     // the last notice that a poll has returned: see reportNotice
	noticeUntil time.Time // when the notice counts as over, unless kgo repeats it
}

// noticeLinger is how long a notice stays after it should have been repeated. That covers kgo's longest default
// backoff, by which the next notice may be late.
const noticeLinger = 5 * time.Second

// reportNotice reports a failure that kgo keeps retrying. It does not fail the poll, whose backoff would delay
// the records that still arrive. kgo announces no recovery, but repeats the notice after each MetadataMinAge.
func (ms *membership) reportNotice(err error) {
	ms.mu.Lock()
	ms.notice = err
	ms.noticeUntil = time.Now().Add(ms.cfg.metadataMinAge + noticeLinger)
	ms.mu.Unlock()
	ms.report(scheduler.Failure{Op: "poll", Err: err})
}

// currentNotice returns the last notice, or nil once kgo has stopped repeating it.
func (h *health) currentNotice() error {
	if time.Now().After(h.noticeUntil) {
		return nil
	}
	return h.notice
}

// watch checks the member's health until the membership is abandoned. It reports a problem only if the previous check
// has found one too, except that it reports a missing topic in the first check.
func (ms *membership) watch() {
	ticker := time.NewTicker(query.CheckInterval)
	defer ticker.Stop()
	hadProblem := false
	hasCheckedTimeout := false
	needsMetadataLimit := ms.cfg.WritesGaps
	for isFirst := true; ; isFirst = false {
		f, isUnreachable := ms.check()
		if ms.ctx.Err() != nil {
			return
		}
		lacksTopicAtStart := isFirst && f.Op == opMissingTopics && !ms.cfg.IsRegex
		persists := f.Err != nil && (hadProblem || lacksTopicAtStart)
		hadProblem = f.Err != nil
		ms.mu.Lock()
		ms.problem = nil
		if persists {
			ms.problem = f.Err
		}
		ms.isUnreachable = persists && isUnreachable
		isKIP848 := ms.isJoined && !ms.owned.isClassic
		ms.mu.Unlock()
		if persists {
			ms.report(f)
		}
		if needsMetadataLimit && !isUnreachable {
			needsMetadataLimit = false
			ms.describeMetadataLimit()
		}
		if isKIP848 && !hasCheckedTimeout {
			hasCheckedTimeout = true
			ms.checkSessionTimeout()
		}
		if !ms.awaitCheck(ticker.C, hadProblem) {
			return
		}
	}
}

const opMissingTopics = "find topics"

// check runs one health check, and returns the most fundamental problem. The failure's Err is nil if there is none.
func (ms *membership) check() (_ scheduler.Failure, isUnreachable bool) {
	ctx, cancel := context.WithTimeout(ms.ctx, query.CheckTimeout)
	defer cancel()
	ms.fetchWatch.beginCheck(ms.cfg.fetchMaxWait)
	names := ms.cfg.Topics
	if ms.cfg.IsRegex {
		names = append([]string{}, ms.cl.GetConsumeTopics()...)
	}
	topics, err := query.LookUpTopics(ctx, ms.tc, names)
	if err != nil {
		return scheduler.Failure{Op: "poll", Err: sources.Unreachable(err)}, true
	}
	ms.checkTopicIDs(topics)
	fetchErr := ms.checkPartitions(ctx)
	if err := sources.MissingTopics(topics); err != nil && !ms.cfg.IsRegex {
		ms.restartJoinClock()
		return scheduler.Failure{Op: opMissingTopics, Err: err}, false
	}
	if len(names) == 0 {
		ms.restartJoinClock()
		return scheduler.Failure{Op: opMissingTopics, Err: fmt.Errorf("no topic matches %q", ms.cfg.Topics)}, false
	}
	if err := ms.checkGroup(); err != nil {
		return scheduler.Failure{Op: "join", Err: err}, false
	}
	return scheduler.Failure{Op: "poll", Err: fetchErr}, false
}

// restartJoinClock makes the time of a join count from the next check. While there are no topics, kgo does not try to
// join, and checkGroup must not report that as a slow join.
func (ms *membership) restartJoinClock() {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if !ms.joiningSince.IsZero() {
		ms.joiningSince = time.Now().Add(query.CheckInterval)
	}
}

var errRebalancing = errors.New("the group is waiting for a slow or dead member, or its coordinator does not respond")

// checkGroup returns an error if the member has waited too long to join its group, or for the offsets of new partitions.
func (ms *membership) checkGroup() error {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if since := ms.joiningSince; !since.IsZero() && time.Since(since) >= query.CheckTimeout {
		return fmt.Errorf("the member has been joining its group for %v: %w", time.Since(since).Round(time.Second), cmp.Or(ms.groupErr, errRebalancing))
	}
	for _, since := range ms.starting {
		if time.Since(since) >= query.CheckTimeout {
			return errors.New("the offsets of newly assigned partitions are still unknown: an open transaction has some, or the group coordinator does not respond")
		}
	}
	return nil
}

// checkPartitions updates the end offsets, and returns why a partition cannot be fetched.
func (ms *membership) checkPartitions(ctx context.Context) error {
	all := func(*assignment) bool { return true }
	var highs map[partitionKey]listed
	var listing sync.WaitGroup // the lookups run concurrently, because a leader that does not respond uses up ctx
	listing.Go(func() { highs, _ = ms.listOwned(ctx, request.ReadUncommitted, request.Latest, all) })
	ends, err := ms.listOwned(ctx, ms.cfg.isolationLevel, request.Latest, all)
	listing.Wait()
	var heldErr error
	patience := max(query.CheckTimeout, ms.longestFetchWait())
	ms.mu.Lock()
	isPolling := ms.interruptPoll != nil && !ms.inCallback
	isStarved := isPolling && time.Since(ms.pollSince) >= patience
	waiting := make(map[*assignment]bool) // see checkLogStarts
	for key, a := range ms.owned.partitions {
		// A partition is waiting if it had records to fetch at the last check, and no poll has returned any since.
		// Its records are overdue if the member has also been polling in vain for longer than a fetch may take.
		hasUnfetched := a.next >= 0 && a.next < a.end
		hasMoved := a.next != a.nextAtCheck
		if hasUnfetched && !hasMoved && a.pause == notPaused {
			isOverdue := isStarved && time.Since(a.waitingSince) >= patience
			waiting[a] = isOverdue
		} else {
			a.waitingSince = time.Now()
		}
		if end, ok := ends[key]; ok {
			a.end = end.offset
		}
		if high, ok := highs[key]; ok {
			a.high = high.offset
		}
		heldErr = cmp.Or(a.checkHeld(), heldErr)
		a.nextAtCheck = a.next
	}
	ms.mu.Unlock()
	return cmp.Or(err, ms.checkLogStarts(ctx, waiting), heldErr)
}

// longestFetchWait is how long a healthy broker may take to return a record that it has. A new or resumed
// partition waits for the fetch in flight, and the broker may hold the next one for FetchMinBytes.
func (ms *membership) longestFetchWait() time.Duration {
	if ms.cfg.fetchMinBytes > 1 {
		return 2 * ms.cfg.fetchMaxWait
	}
	return ms.cfg.fetchMaxWait
}

// checkHeld tracks whether an open transaction keeps records from the member, and returns an error if one has done
// so for long.
func (a *assignment) checkHeld() error {
	hasReadToEnd := a.end >= 0 && a.next >= a.end
	hasUnstableRecords := a.high > max(a.end, a.next)
	return a.heldBy.Observe(a.id, hasReadToEnd && hasUnstableRecords, a.end)
}

// checkSessionTimeout warns if a call may outlast the session of a KIP-848 member. kgo sends
// heartbeats while the member finishes a call for one reassignment, but not once a second has begun.
func (ms *membership) checkSessionTimeout() {
	ctx, cancel := context.WithTimeout(ms.ctx, query.CheckTimeout)
	defer cancel()
	const (
		key          = "consumer.session.timeout.ms"
		kafkaDefault = 45_000
	)
	settings, _ := query.DescribeConfigs(ctx, ms.tc, transport.AnyNode(), kmsg.ConfigResourceTypeGroupConfig, ms.cfg.Group, key)
	millis, _ := settings.Int(key)
	session := time.Duration(cmp.Or(millis, kafkaDefault)) * time.Millisecond
	if ms.cfg.HandlerTimeout > session && ms.ctx.Err() == nil {
		ms.cfg.Warn("HandlerTimeout exceeds the session timeout of the KIP-848 group; a call that spans two reassignments may be repeated: raise "+key,
			"handler_timeout", ms.cfg.HandlerTimeout, "session_timeout", session)
	}
}
