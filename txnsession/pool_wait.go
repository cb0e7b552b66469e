package txnsession

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// fullPoolAge is how long a caller may wait for a session before that is logged, and the time between further lines.
const fullPoolAge = time.Minute

// awaitIdle takes the ID that has been idle longest. It returns nil if ctx is done first, or the pool stops lending.
func (p *Pool) awaitIdle(ctx context.Context) *poolID {
	select {
	case id := <-p.idle:
		return id
	default:
	}
	p.waiting.Add(1)
	defer p.waiting.Add(-1)

	// The timer is not a case of the select, which must not be left: the caller would lose its place in the queue.
	served := make(chan struct{})
	defer close(served)
	timer := time.AfterFunc(fullPoolAge, func() { p.logFullUntil(served) })
	defer timer.Stop()
	select {
	case id := <-p.idle:
		return id
	case <-ctx.Done():
	case <-p.lending.Done():
	case <-p.tc.Done():
	}
	return nil
}

// usageLocked describes why no session is idle, for a warning or the error of a failed Acquire.
func (p *Pool) usageLocked() string {
	acquired := 0
	for _, id := range p.lent {
		if !id.isRenewing {
			acquired++
		}
	}
	text := fmt.Sprintf("pool %q: %d of %d sessions are acquired and not released", p.prefix, acquired, len(p.ids))
	for _, id := range p.ids {
		s := id.session
		switch {
		case id.err != nil:
			return fmt.Sprintf("%s; %s is not ready: %s", text, s.id, causeText(id.err))
		case id.restored != nil, id.isRenewing:
			text = fmt.Sprintf("%s; %s is %s and waits for its coordinator", text, s.id, s.State())
			return withObstacle(text, p.tc.CoordinatorObstacle(s.id))
		}
	}
	return withObstacle(text, p.tc.Unreachable())
}

// withObstacle appends the message of obstacle, which may be nil, to text.
func withObstacle(text string, obstacle error) string {
	if obstacle == nil {
		return text
	}
	return text + "; " + obstacle.Error()
}

// logFullUntil warns that callers are waiting, until served is closed.
func (p *Pool) logFullUntil(served <-chan struct{}) {
	const text = "no session of the pool has been free for a minute; " +
		"release each session that you acquire, do not call Do inside Do, or make the pool larger"
	for {
		if p.tc.Warnings().IsDue(text + p.prefix) {
			p.mu.Lock()
			usage := p.usageLocked()
			p.mu.Unlock()
			p.tc.Logger().Log(kgo.LogLevelWarn, text, "usage", usage, "waiting", p.waiting.Load())
		}
		select {
		case <-served:
			return
		case <-time.After(fullPoolAge):
		}
	}
}
