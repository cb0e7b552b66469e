package publisher

import (
	"sync/atomic"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Call is a call of Publish that has finished.
type Call struct {
	// Prefix is the prefix of the publisher's transactional IDs.
	Prefix string
	// Records is how many records the call had.
	Records int
	// Attempts is how many transactions were given its records. It is more than 1 if the publisher
	// has repeated the call, because a shared transaction failed or stalled.
	Attempts int
	// Duration is how long Publish took.
	Duration time.Duration
	// Err is what Publish returns. If Publish panics, Err says so, and is IsNotCommitted.
	Err error
}

// HookCall is called once for each call of Publish, in the caller's goroutine, just before Publish
// returns. Register hooks with netclient.WithHooks. They must be fast and safe for concurrent use,
// and may call only [Publisher.Stats] and [Publisher.Err].
type HookCall interface {
	// OnPublisherCall is passed the call.
	OnPublisherCall(Call)
}

// HookPublisher is called when a publisher starts and stops taking calls, so that a hook can read its
// Stats in between. See [HookCall] for how to register hooks.
type HookPublisher interface {
	// OnPublisherOpen is called once, when Initialize has succeeded.
	OnPublisherOpen(*Publisher)
	// OnPublisherClose follows OnPublisherOpen once, when the publisher is closed.
	OnPublisherClose(*Publisher)
}

// lifecycle calls HookPublisher in the right order, even if Close overtakes Initialize.
type lifecycle struct {
	isOpened atomic.Bool
	isClosed atomic.Bool
	finished atomic.Int32 // how many of reportOpen and reportClose have finished
}

func (l *lifecycle) reportOpen(p *Publisher) {
	if isFirst := l.isOpened.CompareAndSwap(false, true); isFirst {
		transport.CallHooks(p.tc, func(h HookPublisher) { h.OnPublisherOpen(p) })
		l.finish(p)
	}
}

func (l *lifecycle) reportClose(p *Publisher) {
	if isFirst := l.isClosed.CompareAndSwap(false, true); isFirst {
		l.finish(p)
	}
}

func (l *lifecycle) finish(p *Publisher) {
	if haveBothFinished := l.finished.Add(1) == 2; haveBothFinished {
		transport.CallHooks(p.tc, func(h HookPublisher) { h.OnPublisherClose(p) })
	}
}

// reportCall passes a call that began at this time to the hooks.
func (p *Publisher) reportCall(c *call, records int, began time.Time, err error) {
	transport.CallHooks(p.tc, func(h HookCall) {
		h.OnPublisherCall(Call{Prefix: p.prefix, Records: records, Attempts: int(c.writes.Load()), Duration: time.Since(began), Err: err})
	})
}
