package writer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
)

// findLeader looks up p's leader in the cached metadata. If there is none, p is paused
// until the metadata is refreshed.
func (p *partition) findLeader() {
	w := p.tx.w
	metadata := w.cluster.CachedTopic(p.topic.name) // nil if the topic has not been used recently
	if metadata != nil && p.recreated(metadata) {
		switched := p.switchTopic(metadata.ID)
		if !switched {
			p.tx.fail(p.topic.rejectionError(p.errorf(errRecreated)), false)
			return
		}
	}
	leader := int32(-1)
	var err error
	switch {
	case metadata == nil:
		err = errNoMetadata
	case metadata.Err != nil:
		err = metadata.Err
	case int(p.id) < len(metadata.Partitions):
		leader, err = metadata.Partitions[p.id].Leader, metadata.Partitions[p.id].Err
	default:
		err = kerr.UnknownTopicOrPartition
	}
	if leader >= 0 {
		p.sink = w.sink(leader)
		p.sink.add(p)
		return
	}
	p.sink = nil
	if err == nil {
		err = kerr.LeaderNotAvailable
	}
	if permanent(err) {
		p.tx.fail(p.topic.rejectionError(p.errorf(err)), false)
		return
	}
	fresh := metadata != p.countedMetadata
	p.countedMetadata = metadata
	p.noLeader(err, fresh)
}

// noLeader pauses p until the metadata is refreshed, because p has no leader or its
// leader does not know it. It fails the transaction if the client is closed, or if
// brokers have reported more than UnknownTopicRetries times that the partition does not
// exist. Only fresh responses count toward that limit, not repeated reads of the same
// metadata.
func (p *partition) noLeader(err error, fresh bool) {
	w := p.tx.w
	select {
	case <-w.cluster.Done():
		p.tx.fail(p.errorf(fmt.Errorf("%w: %w", kgo.ErrClientClosed, err)), false)
		return
	default:
	}
	p.fails++
	p.recordFailure(err)
	pause := p.pauseAfterMetadata()
	if errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kerr.UnknownTopicID) {
		if fresh {
			p.unknown++
		}
		if w.opts.UnknownRetries >= 0 && p.unknown > w.opts.UnknownRetries {
			p.tx.fail(p.topic.rejectionError(p.errorf(err)), false)
			return
		}
		if p.unknown > 1 { // back off like lookUpTopic, because the number of retries is limited
			pause = w.backoff(int(p.unknown))
		}
	}
	p.awaitMetadata(pause)
}

// pauseAfterMetadata returns how long p waits after a metadata refresh. The first retry
// does not wait.
func (p *partition) pauseAfterMetadata() time.Duration {
	if p.fails <= 1 {
		return 0
	}
	return p.tx.w.retryAfter(p.fails-1, 0)
}

// backOff pauses p for d after its batch in q was rejected. Partitions of a request with
// the same backoff share a timer. With one timer each, the first would be sent alone, and
// the sink would scan all partitions once per timer
// (TestRejectedPartitionsAreRetriedTogether).
func (q *request) backOff(p *partition, d time.Duration) {
	p.paused = true
	p.pause = d
	if q.backingOff == nil {
		q.backingOff = make(map[time.Duration][]*partition)
	}
	q.backingOff[d] = append(q.backingOff[d], p)
	if len(q.backingOff[d]) > 1 { // the first partition has set the timer
		return
	}
	time.AfterFunc(d, func() {
		w := q.tx.w
		w.mu.Lock()
		defer w.unlockAndSend()
		for _, p := range q.backingOff[d] {
			p.resume()
		}
		w.sendAll()
	})
}

// resume unpauses p. Its leader may have changed meanwhile.
func (p *partition) resume() {
	if !p.paused {
		return
	}
	p.paused = false
	if p.hasUnsent() {
		p.findLeader()
	}
}

// awaitMetadata pauses p until its topic's metadata is refreshed, and for pause after
// that. One request serves all partitions of the topic.
func (p *partition) awaitMetadata(pause time.Duration) {
	t := p.topic
	p.paused = true
	p.pause = pause
	t.leaderless = append(t.leaderless, p)
	if !t.refreshing {
		t.refreshing = true
		go p.tx.w.refreshLeaders(p.tx.ctx, t)
	}
}

// refreshLeaders refreshes a topic's metadata and resumes the partitions waiting for it.
// Those with a backoff resume together after the longest one, so that they share one
// Metadata request if they fail again.
func (w *Writer) refreshLeaders(ctx context.Context, t *topic) {
	select {
	case <-w.cluster.RefreshTopics(t.name):
	case <-ctx.Done():
	}
	w.mu.Lock()
	waiting := t.leaderless
	t.leaderless = nil
	t.refreshing = false
	t.useCachedMetadata(w)
	pausing := waiting[:0]
	longest := time.Duration(0)
	for _, p := range waiting {
		if p.pause <= 0 {
			p.resume()
			continue
		}
		pausing = append(pausing, p)
		longest = max(longest, p.pause)
	}
	w.sendAll()
	w.unlockAndSend()
	if len(pausing) == 0 {
		return
	}
	wait.Sleep(ctx, longest)
	w.mu.Lock()
	defer w.unlockAndSend()
	t.useCachedMetadata(w)
	for _, p := range pausing {
		p.resume()
	}
	w.sendAll()
}
