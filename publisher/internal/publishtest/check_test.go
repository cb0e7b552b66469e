package publishtest_test

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
)

// resultGrace is how long Publish may continue after its context is done.
const resultGrace = 10 * time.Second

var errorOfFlaw = map[flaw]error{
	illegalTopic: kerr.InvalidTopicException,
	oversized:    kerr.MessageTooLarge,
	rejected:     kerr.InvalidTimestamp,
	missingTopic: kerr.UnknownTopicOrPartition,
}

// checkResult checks what Publish has told a caller, whatever the topics hold.
func (w *world) checkResult(c *call) {
	require.Equal(w, c.leftAs, c.snapshot(), "the records have changed after the end of %v", c)
	if c.cancelAfter > 0 {
		require.LessOrEqual(w, c.ended.Sub(c.began), c.cancelAfter+resultGrace, "%v has ignored its context", c)
	}
	wasInFlight := c.before == serving && c.after != serving
	if wasInFlight {
		w.events.add(string(w.plan.Fate))
	}
	switch {
	case c.panicValue != nil:
		require.Equal(w, c.name, c.panicValue, "%v has got a panic that is not its own", c)
		w.events.add(string(hookPanic))
	case c.err != nil:
		w.checkPredicates(c)
		w.checkCause(c)
	default:
		require.Equal(w, noFlaw, c.flaw, "%v has succeeded", c)
	}
}

func (w *world) checkPredicates(c *call) {
	isUnknown := txnsession.IsOutcomeUnknown(c.err)
	require.NotEqual(w, isUnknown, txnsession.IsNotCommitted(c.err), "%v must satisfy exactly one predicate", c)
	if isUnknown {
		w.events.add(unknownOutcome)
	}
	if txnsession.IsFenced(c.err) {
		require.GreaterOrEqual(w, c.after, challenged, "%v is fenced without a takeover", c)
		w.events.add(fencedCall)
	}
	if txnsession.IsFatal(c.err) {
		require.NotEqual(w, serving, c.after, "%v says that the publisher has stopped", c)
	}
}

// checkCause requires that a call has failed for a reason of its own, a fault, or the end of its publisher.
func (w *world) checkCause(c *call) {
	for flaw, err := range errorOfFlaw {
		isAnothersError := errors.Is(c.err, err) && c.flaw != flaw
		require.False(w, isAnothersError, "%v has the error of a %s", c, flaw)
	}
	isOwnFlaw := c.flaw == nilRecord || errors.Is(c.err, errorOfFlaw[c.flaw])
	if isOwnFlaw {
		w.events.add(string(c.flaw))
	}
	w.checkRejection(c)
	w.checkExplanation(c)
	isOwnCancellation := c.wasCanceled && errors.Is(c.err, context.Canceled)
	if isOwnCancellation {
		w.events.add(canceledCall)
	}

	isDrained := w.plan.Fate == closed && !w.isCloseHasty
	isInterrupted := c.after != serving && !isDrained
	if w.plan.hasFaults() || isInterrupted {
		return
	}
	isTurnedAway := c.after != serving && c.ended.Equal(c.began) && errors.Is(c.err, txnsession.ErrClosed)
	require.True(w, isOwnFlaw || isOwnCancellation || isTurnedAway, "%v has failed without a fault", c)
	require.True(w, txnsession.IsNotCommitted(c.err), "%v is in doubt without a fault", c)
}

// checkRejection requires that ErrRejected matches if, and only if, a call has failed because of its own bad record.
func (w *world) checkRejection(c *call) {
	isBadRecord := c.flaw == illegalTopic || c.flaw == oversized || c.flaw == rejected
	failedForIt := isBadRecord && errors.Is(c.err, errorOfFlaw[c.flaw])
	failedForNil := c.flaw == nilRecord && strings.Contains(c.err.Error(), "is nil")
	isRejected := errors.Is(c.err, publisher.ErrRejected)
	require.Equal(w, failedForIt || failedForNil, isRejected, "ErrRejected is wrong for %v", c)
	require.True(w, !isRejected || txnsession.IsNotCommitted(c.err), "%v is rejected, but may be committed", c)
}

// checkExplanation requires that a canceled call says what it was waiting for.
func (w *world) checkExplanation(c *call) {
	isBare := strings.HasSuffix(c.err.Error(), "is not committed: "+context.Canceled.Error())
	hasWaited := c.ended.Sub(c.began) > 0
	require.False(w, isBare && hasWaited, "%v names no cause", c)
}

// readCommitted waits until no transaction is open, and returns what a franz-go consumer sees, by content.
func (w *world) readCommitted() map[string]*kgo.Record {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for _, topic := range topics {
		require.NoError(w, readback.AwaitEnded(ctx, w.cluster.Opts(), topic))
	}
	byTopic, err := readback.CommittedByTopic(ctx, w.cluster.Opts(), topics...)
	require.NoError(w, err)
	committed := make(map[string]*kgo.Record)
	for _, records := range byTopic {
		for _, r := range records {
			content := w.plan.contentOf(r)
			require.Nil(w, committed[content], "%s is committed twice", content)
			committed[content] = r
		}
	}
	return committed
}

// checkTopics compares the committed records with the history of the calls.
func (w *world) checkTopics() {
	unclaimed := w.readCommitted()
	found := make(map[*call][]*kgo.Record)
	for _, c := range w.calls {
		for _, content := range c.contents {
			if r := unclaimed[content]; r != nil {
				found[c] = append(found[c], r)
				delete(unclaimed, content)
			}
		}
		w.checkOutcome(c, found[c])
	}
	require.Empty(w, unclaimed, "no call has published these records")
	w.checkOrder()
	w.checkSharing(found)
}

func (w *world) checkOutcome(c *call, found []*kgo.Record) {
	var positions []position
	for _, r := range found {
		positions = append(positions, positionOf(r))
	}
	if len(found) > 0 {
		require.NotEqual(w, replaced, c.before, "%v is committed although it began after the takeover", c)
	}
	switch {
	case c.hasSucceeded():
		require.Equal(w, c.positions, positions, "%v is not committed as reported", c)
	case len(found) > 0:
		require.True(w, txnsession.IsOutcomeUnknown(c.err), "%v is committed at %v", c, positions)
		require.Len(w, positions, len(c.records), "%v is committed in part", c)
		w.events.add(unknownButCommitted)
	}
}

// checkOrder requires that the records of a goroutine's successful calls are in order within each partition.
func (w *world) checkOrder() {
	type stream struct {
		caller, topic string
		partition     int32
	}
	next := make(map[stream]int64)
	for _, c := range w.calls {
		if !c.hasSucceeded() {
			continue
		}
		for _, at := range c.positions {
			s := stream{c.caller, at.topic, at.partition}
			require.GreaterOrEqual(w, at.offset, next[s], "%v is out of order in %v", c, s)
			next[s] = at.offset + 1
		}
	}
}

// checkSharing requires that calls have shared a transaction. Two records with one producer ID and adjacent offsets
// prove that, because a marker would take an offset between them.
func (w *world) checkSharing(found map[*call][]*kgo.Record) {
	type slot struct {
		topic              string
		partition          int32
		producerID, offset int64
	}
	owners := make(map[slot]*call)
	for c, records := range found {
		for _, r := range records {
			owners[slot{r.Topic, r.Partition, r.ProducerID, r.Offset}] = c
		}
	}
	hasShared := false
	for s, c := range owners {
		s.offset++
		neighbor := owners[s]
		isShared := neighbor != nil && neighbor != c
		hasShared = hasShared || isShared
		hasSeveralRecords := len(c.records) > 1 // unlike the calls after the last wave
		if isShared && hasSeveralRecords {
			w.events.add(sharedInWave)
		}
	}
	require.True(w, hasShared || w.plan.hasSmallBuffer(), "no calls have shared a transaction")
}
