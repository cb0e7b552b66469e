package writer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// findLeader looks for p's leader in the cached metadata. If there is none, p is
// paused until newer metadata has come.
func (p *partition) findLeader() {
	w := p.tx.w
	metadata := w.cluster.CachedTopic(p.topic.name) // nil if the topic was not used for long
	if metadata != nil && p.recreated(metadata) && !p.switchTopic(metadata.ID) {
		p.tx.fail(p.topic.refused(p.errorf(errRecreated)), false)
		return
	}
	leader, err := int32(-1), error(nil)
	switch {
	case metadata == nil:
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
		p.tx.fail(p.topic.refused(p.errorf(err)), false)
		return
	}
	fresh := metadata != p.countedMetadata
	p.countedMetadata = metadata
	p.noLeader(err, fresh)
}

// noLeader pauses p, which has no leader, or whose leader does not know it, until newer
// metadata has come. It fails the transaction if the client is closed, or if brokers
// have said more than UnknownTopicRetries times that the partition does not exist. Only
// a fresh answer counts for that, not the same metadata once more.
func (p *partition) noLeader(err error, fresh bool) {
	w := p.tx.w
	select {
	case <-w.cluster.Done():
		p.tx.fail(p.errorf(fmt.Errorf("%w: %w", kgo.ErrClientClosed, err)), false)
		return
	default:
	}
	p.fails++
	p.noteFailure(err)
	pause := p.pauseAfterMetadata()
	if errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kerr.UnknownTopicID) {
		if fresh {
			p.unknown++
		}
		if w.opts.UnknownRetries >= 0 && p.unknown > w.opts.UnknownRetries {
			p.tx.fail(p.topic.refused(p.errorf(err)), false)
			return
		}
		if p.unknown > 1 { // as long as lookUpTopic does, because they are limited by number
			pause = w.backoff(int(p.unknown))
		}
	}
	p.awaitMetadata(pause)
}

// pauseAfterMetadata returns how long p waits after newer metadata has come. The first
// time it does not wait.
func (p *partition) pauseAfterMetadata() time.Duration {
	if p.fails <= 1 {
		return 0
	}
	return p.tx.w.retryAfter(p.fails-1, 0)
}

// backOff pauses p, whose batch in q was refused, for d. The partitions of a request with the
// same pause share a timer. With one each, the first would be sent alone, and the sink would
// look at all of them once for each (TestRefusedPartitionsAreSentAgainTogether).
func (q *request) backOff(p *partition, d time.Duration) {
	p.paused, p.pause = true, d
	if q.backingOff == nil {
		q.backingOff = make(map[time.Duration][]*partition)
	}
	if q.backingOff[d] = append(q.backingOff[d], p); len(q.backingOff[d]) > 1 {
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

// resume ends a pause. The leader may be another one by now.
func (p *partition) resume() {
	if !p.paused {
		return
	}
	p.paused = false
	if p.hasUnsent() {
		p.findLeader()
	}
}

// awaitMetadata pauses p until newer metadata of its topic has come, and then for
// another pause. One request serves all partitions of the topic.
func (p *partition) awaitMetadata(pause time.Duration) {
	t := p.topic
	p.paused, p.pause = true, pause
	t.leaderless = append(t.leaderless, p)
	if !t.refreshing {
		t.refreshing = true
		go p.tx.w.refreshLeaders(p.tx.ctx, t)
	}
}

// refreshLeaders asks for metadata of a topic and resumes the partitions that wait for
// it. Those with a pause are resumed together, after the longest: if they fail again,
// one request for metadata serves all of them again.
func (w *Writer) refreshLeaders(ctx context.Context, t *topic) {
	select {
	case <-w.cluster.RefreshTopics(t.name):
	case <-ctx.Done():
	}
	w.mu.Lock()
	waiting := t.leaderless
	t.leaderless, t.refreshing = nil, false
	t.useCachedMetadata(w)
	pausing, longest := waiting[:0], time.Duration(0)
	for _, p := range waiting {
		if p.pause <= 0 {
			p.resume()
			continue
		}
		pausing, longest = append(pausing, p), max(longest, p.pause)
	}
	w.sendAll()
	w.unlockAndSend()
	if len(pausing) == 0 {
		return
	}
	sleep(ctx, longest)
	w.mu.Lock()
	defer w.unlockAndSend()
	t.useCachedMetadata(w)
	for _, p := range pausing {
		p.resume()
	}
	w.sendAll()
}
