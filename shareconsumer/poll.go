package shareconsumer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/sources"
)

// poll implements [Consumer.Poll].
func (pr *protocol) poll(ctx context.Context, maxRecords int) (Batch, error) {
	const op = "poll"
	if maxRecords <= 0 {
		maxRecords = int(pr.cfg.maxRecords)
	}
	err := pr.txns.prepare(ctx)
	if err != nil {
		return Batch{}, pr.fail(op, err)
	}
	pr.mu.Lock()
	if pr.isClosing() {
		defer pr.unlockAndNotify()
		return Batch{}, pr.fail(op, ErrClosed)
	}
	if !pr.heartbeating {
		pr.heartbeating = true
		pr.work.Go(pr.heartbeats)
	}
	if pr.cfg.implicit {
		pr.acceptPolled()
	}
	if ctx.Err() == nil {
		pr.fates.polls++
	}
	pr.pace.polledAgain(pr.now())
	b := pr.takeBuffered(maxRecords)
	pr.flushedSincePoll, pr.standingBy = false, false
	pr.pollsWaiting++
	isEmpty := func() bool {
		isBatchEmpty := len(b.Records) == 0 && len(b.Errs) == 0 && len(b.Skipped) == 0
		return isBatchEmpty && pr.pollErr == nil && !pr.txns.hasFound()
	}
	for ended := false; isEmpty() && !ended; {
		pr.sendPending()
		err := pr.wait(ctx)
		if pr.isClosing() {
			err = ErrClosed
		}
		ended = err != nil
		b = pr.takeBuffered(maxRecords)
		if isEmpty() {
			pr.fates.pollIsWaiting()
		}
		if ended && isEmpty() {
			pr.pollErr = pr.withWaitReason(err)
		}
	}
	pr.pollsWaiting--
	err = pr.pollErr
	pr.pollErr = nil
	if pr.cfg.implicit {
		for _, r := range b.Records {
			pr.polled = append(pr.polled, r.lock)
		}
	}
	pr.unlockAndNotify()
	pr.hooks.polled(b.Records)
	if err != nil {
		return b, pr.fail(op, err)
	}
	return b, nil
}

// takeBuffered returns buffered records and partition errors. It drops records whose locks
// have expired, since another member may have acquired them, but see keepFrom. mu is held.
func (pr *protocol) takeBuffered(limit int) Batch {
	b := Batch{Errs: pr.partitionErrs, Skipped: pr.txns.takeSkipped()}
	pr.partitionErrs = nil
	recs := make([]Record, 0, min(limit, pr.buffer.len())) // one allocation; it never grows, as b.Records points into it
	b.Records = make([]*Record, 0, cap(recs))
	now := pr.now()
	expired, fetchAhead := 0, false
	for pr.buffer.len() > 0 && len(b.Records) < limit {
		r := pr.buffer.pop()
		if r.stage == buffered && r.hasLostLock(now) && !r.isKept() {
			if !r.from.lost() {
				expired++
			}
			r.finishLost()
		}
		if r.stage != buffered { // includes records that were requeued by an abort and then marked
			pr.unbuffered = append(pr.unbuffered, r.record)
			continue
		}
		r.stage, r.withMember = delivered, pr.cfg.isSource
		pr.fates.polled(r, now)
		recs = append(recs, r.forApplication(r.record))
		b.Records = append(b.Records, &recs[len(recs)-1])
		fetchAhead = fetchAhead || r.from.partition.node.buffered == 0 && r.deadline.Sub(now) > r.from.lockDuration*3/4
	}
	pr.pace.taken += len(b.Records)
	if expired > 0 {
		pr.pace.expired()
		pr.log.Log(kgo.LogLevelWarn, "locks expired while records waited for a Poll; the group redelivers them "+unlessFinished, "group", pr.group, "records", expired)
	}
	if n := len(b.Records); n > 0 && pr.buffer.len() == 0 {
		pr.pace.emptied(b.Records[n-1].lock)
	}
	// The application polled a node's last record within a quarter of its lock duration, so the
	// node's next records will not wait long behind those of other nodes. Do not fetch ahead
	// right after a FlushAcks, because the next FlushAcks would have to wait for that fetch.
	keepsUp := fetchAhead && !pr.pace.isSlow()
	if keepsUp && pr.buffer.len() > 0 && !pr.flushedSincePoll {
		pr.fetchingAhead = true
		pr.sendPending()
		pr.fetchingAhead = false
	}
	return b
}

// acceptPolled accepts the records that Polls have returned, unless they are acknowledged
// in another way. mu is held.
func (pr *protocol) acceptPolled() {
	unacked, _ := split(pr.polled, func(r *lockedRecord) bool { return r.stage == delivered })
	pr.polled = nil
	pr.mark(kgo.AckAccept, unacked)
}

// endIteration is called when the application has advanced past the last record of [Consumer.Records].
func (pr *protocol) endIteration() {
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	pr.acceptPolled()
}

// pauseFetchTopics implements [Consumer.PauseFetchTopics].
func (pr *protocol) pauseFetchTopics(topics ...string) []string {
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	for _, t := range topics {
		pr.paused[t] = true
	}
	pr.releaseUnwanted()
	pr.sendPending()
	return slices.AppendSeq(make([]string, 0, len(pr.paused)), maps.Keys(pr.paused))
}

// resumeFetchTopics implements [Consumer.ResumeFetchTopics].
func (pr *protocol) resumeFetchTopics(topics ...string) {
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	for _, t := range topics {
		delete(pr.paused, t)
	}
	pr.sendPending()
}

// keepFrom makes Poll return the records with at least this delivery count even if their locks are
// lost before. The group will not deliver them again, so they would vanish without a report.
func (pr *protocol) keepFrom(deliveryCount int64) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	pr.lastDelivery = deliveryCount
}

// isKept reports whether a record waits for Poll even without a lock. mu is held.
func (r *lockedRecord) isKept() bool {
	return r.stage == buffered && r.isLast() && r.record != nil && !r.from.proto.isClosing()
}

// isLast reports whether a loop or sink may have the record in its last delivery. mu is held.
func (r *lockedRecord) isLast() bool {
	pr := r.from.proto
	return pr.lastDelivery > 0 && int64(r.deliveryCount) >= pr.lastDelivery
}

// drain stops fetching, waits for in-flight fetches and the claim log, and returns the
// buffered records. Close would release them, and if this was their last delivery, the group
// would archive them even though no Poll had returned them.
func (pr *protocol) drain(ctx context.Context) []*Record {
	pr.mu.Lock()
	pr.drained = true
	for _, n := range pr.nodes {
		n.cancelLongPoll()
	}
	mayGetMore := func() bool { return pr.isRequesting() || pr.txns.hasInDoubt() }
	for waiting := true; waiting && mayGetMore() && !pr.isClosing(); {
		waiting = pr.wait(ctx) == nil
	}
	recs := pr.takeBuffered(math.MaxInt).Records
	pr.unlockAndNotify()
	pr.hooks.polled(recs)
	return slices.Clip(recs)
}

// isRequesting reports whether a fetch or an acknowledgement is in flight. mu is held.
func (pr *protocol) isRequesting() bool {
	for _, n := range pr.nodes {
		if n.flight != nil {
			return true
		}
	}
	return false
}

var (
	errNotSubscribed = errors.New("no topics are subscribed to")
	errNoResponse    = errors.New("no response from the group coordinator")
	errNotAssigned   = errors.New("the group has assigned no partitions to this member")
	errInDoubt       = errors.New("waiting for the claim log to show whether fetched records are already committed")
)

// waitReason returns why no records can be fetched, wrapping the broker's last error. It
// returns nil if there are simply no new records. mu is held.
func (pr *protocol) waitReason() error {
	switch {
	case len(pr.topics) == 0:
		return errNotSubscribed
	case pr.epoch == 0:
		err := pr.heartbeatErr
		if err == nil {
			err = pr.tc.GroupCoordinatorErr(pr.group)
		}
		if err == nil {
			err = errNoResponse
		}
		return fmt.Errorf("the consumer has not joined the group yet: %w", err)
	case len(pr.assignment) == 0:
		for _, topic := range pr.topics {
			if t := pr.tc.CachedTopic(topic); t != nil && errors.Is(t.Err, kerr.UnknownTopicOrPartition) {
				return fmt.Errorf("%w: topic %q: %w", errNotAssigned, topic, t.Err)
			}
		}
		return errNotAssigned
	}
	for key := range pr.assignment {
		p := pr.partitions[key]
		switch {
		case p == nil:
			return pr.noLeader(key)
		case p.node.err != nil:
			return fmt.Errorf("broker %d, which leads partition %d of topic %q, cannot be used: %w", p.node.id, key.partition, p.topic, p.node.err)
		case p.err != nil:
			return errPartition(p.topic, key.partition, p.err)
		}
	}
	return nil
}

// noLeader returns the error of a partition whose leader is not known. mu is held.
func (pr *protocol) noLeader(key partitionKey) error {
	err := pr.leaderUnknown[key]
	if err == nil {
		err = kerr.LeaderNotAvailable
	}
	for _, topic := range pr.topics {
		if t := pr.tc.CachedTopic(topic); t != nil && t.Err == nil && t.ID == key.topicID {
			return errPartition(topic, key.partition, err)
		}
	}
	return fmt.Errorf("the leader of an assigned partition is not known: %w", err)
}

// withWaitReason adds the reason for a wait to the error that interrupted it. mu is held.
func (pr *protocol) withWaitReason(err error) error {
	reason := pr.waitReason()
	if reason == nil && pr.txns.hasInDoubt() {
		reason = errInDoubt
	}
	if reason != nil && !errors.Is(err, ErrClosed) {
		return fmt.Errorf("%w: %w", err, reason)
	}
	return err
}

// logWaitReason logs the reason for a prolonged wait. It is called after each heartbeat and
// each response from a leader; the lane logs requests that get no response. mu is held.
func (pr *protocol) logWaitReason() {
	if pr.isClosing() {
		return
	}
	reason := pr.waitReason()
	if reason == nil || errors.Is(reason, errNotSubscribed) {
		if pr.longWait != nil {
			pr.longWait.Over()
			pr.longWait = nil
		}
		return
	}
	if pr.longWait == nil {
		w := transport.NewWaitLog(pr.log, "partitions to read from")
		pr.longWait = &w
	}
	pr.longWait.Failed(reason, "group", pr.group)
}

// overdueResponse returns an error if a leader is slow to respond. The request itself fails only after
// more than ten seconds, which is too late for two health checks. mu is held.
func (pr *protocol) overdueResponse() error {
	for key := range pr.assignment {
		p := pr.partitions[key]
		if p == nil || p.node.flight == nil {
			continue
		}
		if f := p.node.flight; pr.now().Sub(f.startedAt) > f.maxWait+sources.CheckTimeout {
			return errPartition(p.topic, key.partition, fmt.Errorf("its leader, broker %d, does not respond", p.node.id))
		}
	}
	return nil
}
