package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
)

// health is what keeps a member from fetching. kgo retries most of it without a word.
type health struct {
	isJoined     bool
	joiningSince time.Time // zero unless the member can do nothing until it has joined
	groupErr     error     // the last since it had the offsets of all its partitions
	// starting has the assigned partitions that wait for their offsets, which may take several sessions.
	starting   map[partitionKey]time.Time
	assignedAt time.Time

	problem       error
	isUnreachable bool

	notice      error // the last that a poll has returned
	noticeUntil time.Time
}

// noticeLinger covers kgo's longest default backoff, by which the next notice may be late.
const noticeLinger = 5 * time.Second

// reportNotice reports a failure that kgo keeps retrying. It does not fail the poll, whose backoff would delay
// the records that still arrive. kgo announces no recovery, but repeats the notice after each MetadataMinAge.
func (ms *membership) reportNotice(err error) {
	interval, _ := ms.cl.OptValue(kgo.MetadataMinAge).(time.Duration)
	ms.mu.Lock()
	ms.notice = err
	ms.noticeUntil = time.Now().Add(interval + noticeLinger)
	ms.mu.Unlock()
	ms.report(scheduler.Failure{Op: "poll", Err: err})
}

// currentNotice returns nil once kgo has stopped repeating the notice.
func (h *health) currentNotice() error {
	if time.Now().After(h.noticeUntil) {
		return nil
	}
	return h.notice
}

// watch checks the member's health until the membership is abandoned.
func (ms *membership) watch() {
	ticker := time.NewTicker(sources.CheckInterval)
	defer ticker.Stop()
	hadProblem, hasCheckedTimeout, needsLimit := false, false, ms.cfg.WritesGaps
	for isFirst := true; ; isFirst = false {
		f, isUnreachable := ms.check()
		if ms.ctx.Err() != nil {
			return
		}
		persists := f.Err != nil && (hadProblem || isFirst && f.Op == opMissingTopics && !ms.cfg.IsRegex)
		hadProblem = f.Err != nil
		ms.mu.Lock()
		if ms.problem, ms.isUnreachable = nil, persists && isUnreachable; persists {
			ms.problem = f.Err
		}
		isKIP848 := ms.isJoined && !ms.owned.isClassic
		ms.mu.Unlock()
		if persists {
			ms.report(f)
		}
		if needsLimit && !isUnreachable {
			needsLimit = false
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

// check returns the most fundamental problem. Its Err is nil if there is none.
func (ms *membership) check() (_ scheduler.Failure, isUnreachable bool) {
	ctx, cancel := context.WithTimeout(ms.ctx, sources.CheckTimeout)
	defer cancel()
	ms.fetchWatch.beginCheck(ms.fetchMaxWait())
	names := ms.cfg.Topics
	if ms.cfg.IsRegex {
		names = append([]string{}, ms.cl.GetConsumeTopics()...)
	}
	topics, err := query.LookUpTopics(ctx, ms.tc, names)
	if err != nil {
		return scheduler.Failure{Op: "poll", Err: sources.Unreachable(err)}, true
	}
	ms.noteTopicIDs(topics)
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

// restartJoinClock leaves out the time without topics, in which kgo does not try to join.
func (ms *membership) restartJoinClock() {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if !ms.joiningSince.IsZero() {
		ms.joiningSince = time.Now().Add(sources.CheckInterval)
	}
}

var errRebalancing = errors.New("the group is waiting for a slow or dead member, or its coordinator does not respond")

func (ms *membership) checkGroup() error {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if since := ms.joiningSince; !since.IsZero() && time.Since(since) >= sources.CheckTimeout {
		return fmt.Errorf("the member has been joining its group for %v: %w", time.Since(since).Round(time.Second), cmp.Or(ms.groupErr, errRebalancing))
	}
	for _, since := range ms.starting {
		if time.Since(since) >= sources.CheckTimeout {
			return errors.New("the offsets of newly assigned partitions are still unknown: an open transaction has some, or the group coordinator does not respond")
		}
	}
	return nil
}

// checkPartitions updates the end offsets, and returns why a partition cannot be fetched.
func (ms *membership) checkPartitions(ctx context.Context) error {
	all := func(*assignment) bool { return true }
	var highs map[partitionKey]listed
	var listing sync.WaitGroup // one leader that does not respond takes all of ctx
	listing.Go(func() { highs, _ = ms.listOwned(ctx, request.ReadUncommitted, request.Latest, all) })
	ends, err := ms.listOwned(ctx, ms.isolationLevel(), request.Latest, all)
	listing.Wait()
	var heldErr error
	patience := ms.longestFetchWait()
	ms.mu.Lock()
	isStarved := ms.interruptPoll != nil && !ms.inCallback && time.Since(ms.pollSince) >= max(sources.CheckTimeout, patience)
	waiting := make(map[*assignment]bool)
	for key, a := range ms.owned.partitions {
		// It is overdue if records were there at the last check, and the member has been waiting for any.
		if hasRecords := a.next >= 0 && a.next < a.end; hasRecords && a.pause == notPaused && a.next == a.checked {
			waiting[a] = isStarved && time.Since(a.waitingSince) >= patience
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
		a.checked = a.next
	}
	ms.mu.Unlock()
	return cmp.Or(err, ms.checkLogStarts(ctx, waiting), heldErr)
}

// longestFetchWait is how long a healthy broker may take to return a record that it has. A new or resumed
// partition waits for the fetch in flight, and the broker may hold the next one for FetchMinBytes.
func (ms *membership) longestFetchWait() time.Duration {
	if minBytes, _ := ms.cl.OptValue(kgo.FetchMinBytes).(int32); minBytes > 1 {
		return 2 * ms.fetchMaxWait()
	}
	return ms.fetchMaxWait()
}

func (ms *membership) fetchMaxWait() time.Duration {
	maxWait, _ := ms.cl.OptValue(kgo.FetchMaxWait).(time.Duration)
	return maxWait
}

// heldLimit is how long one transaction of the input may hold back the fetches before that is
// reported. It is well above the other limits, because some producers commit only now and then.
const heldLimit = 30 * time.Second

// checkHeld returns an error if an open transaction has kept records from the member for too long.
func (a *assignment) checkHeld() error {
	switch {
	case a.end < 0 || a.next < a.end || a.high <= max(a.end, a.next):
		a.heldSince = time.Time{}
	case a.heldSince.IsZero() || a.heldAt != a.end:
		a.heldAt, a.heldSince = a.end, time.Now()
	case time.Since(a.heldSince) >= heldLimit:
		return partitionErr(a.id.Topic, a.id.Index, fmt.Errorf(
			"a producer's open transaction at offset %d has held back the fetches for %v; \"ktxn hanging\" shows whose it is", a.end, time.Since(a.heldSince).Round(time.Second)))
	}
	return nil
}

func (ms *membership) listOwned(ctx context.Context, isolationLevel int8, timestamp int64, include func(*assignment) bool) (map[partitionKey]listed, error) {
	timestamps := make(map[partitionKey]int64)
	ms.mu.Lock()
	for key, a := range ms.owned.partitions {
		if include(a) {
			timestamps[key] = timestamp
		}
	}
	ms.mu.Unlock()
	if len(timestamps) == 0 {
		return map[partitionKey]listed{}, nil
	}
	return ms.list(ctx, isolationLevel, timestamps)
}

// checkSessionTimeout warns if a call may outlast the session of a KIP-848 member. kgo sends
// heartbeats while the member finishes a call for one reassignment, but not once a second has begun.
func (ms *membership) checkSessionTimeout() {
	ctx, cancel := context.WithTimeout(ms.ctx, sources.CheckTimeout)
	defer cancel()
	const key, kafkaDefault = "consumer.session.timeout.ms", 45_000
	settings, _ := query.DescribeConfigs(ctx, ms.tc, transport.AnyNode(), kmsg.ConfigResourceTypeGroupConfig, ms.cfg.Group, key)
	millis, _ := settings.Int(key)
	if session := time.Duration(cmp.Or(millis, kafkaDefault)) * time.Millisecond; ms.cfg.HandlerTimeout > session && ms.ctx.Err() == nil {
		ms.cfg.Warn("HandlerTimeout exceeds the session timeout of the KIP-848 group; a call that spans two reassignments may be repeated: raise "+key,
			"handler_timeout", ms.cfg.HandlerTimeout, "session_timeout", session)
	}
}
