package member

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/wait"
)

// Observer gets what package metrics needs of loops and sinks beyond their public hooks. A member
// without one starts no goroutine and sends no request for it.
type Observer interface {
	// Started and Stopped are called when a member begins and ends to run.
	Started(group string, m Observed)
	Stopped(m Observed)
	// Called is passed the duration of each call of the application. It must not allocate, since a call may have
	// only one record.
	Called(group string, took time.Duration)
	// Rebalanced is called when the member has a new generation.
	Rebalanced(group string)
	// Produced is passed the number of output records in a commit.
	Produced(group string, records int64)
	// PassedOver is passed the number of records in a commit that were replayed for another group.
	PassedOver(group string, records int)
}

// Observed is a running [Member].
type Observed interface {
	Ages() map[string]time.Duration
}

// Hook provides an [Observer]. A netclient's hook embeds it, and so needs no exported method for that.
type Hook struct{ to Observer }

// HookFor returns the Hook that provides o.
func HookFor(o Observer) Hook { return Hook{o} }

func (h Hook) observer() Observer { return h.to }

// ObserversOf returns the observers that a client's hooks provide.
func ObserversOf(tc *transport.Client) (all []Observer) {
	transport.CallHooks(tc, func(h interface{ observer() Observer }) {
		if o := h.observer(); o != nil {
			all = append(all, o)
		}
	})
	return all
}

// ObservedSource is the part of a [Source] that serves observers.
type ObservedSource interface {
	Group() string
	Transport() *transport.Client
	// Generation returns the group's generation or the member's epoch, which is positive while the member
	// is in the group. It does not block.
	Generation() int32
	// Unfetched returns the offsets that wait in the brokers. The Epoch of a key is 0.
	Unfetched(ctx context.Context) (map[scheduler.PartitionID]Span, error)
}

// Span is the offsets from From up to, but not including, To.
type Span struct{ From, To int64 }

// generationInterval is how often observe reads the generation. It is well below a share group's heartbeat interval,
// at which its members learn of a new epoch. A consumer group can rebalance faster, but announces each time with an event.
const generationInterval = 250 * time.Millisecond

// observe serves the observers until ctx is done.
func (m *Member[R]) observe(ctx context.Context) {
	for _, o := range m.observers {
		o.Started(m.cfg.Source.Group(), m)
		defer o.Stopped(m)
	}
	m.work.Go(func() { m.watchBacklog(ctx) })
	for wait.Sleep(ctx, generationInterval) {
		m.observeGeneration()
	}
}

// observeGeneration tells the observers of a rebalance if the generation has changed. Both the driver and observe
// call it, and only one of them reports each change.
func (m *Member[R]) observeGeneration() {
	last := m.generation.Load()
	current := m.cfg.Source.Generation()
	if current <= 0 || current == last {
		return
	}
	isFirstToNotice := m.generation.CompareAndSwap(last, current)
	if !isFirstToNotice {
		return
	}
	for _, o := range m.observers {
		o.Rebalanced(m.cfg.Source.Group())
	}
}

// observeCall counts the output that a call has returned, and tells the observers how long the call took.
func (m *Member[R]) observeCall(c *call, began time.Time, output []Output) {
	var records int64
	for _, o := range output {
		if !o.isDropped {
			records++
		}
	}
	c.produced.Add(records)
	for _, o := range m.observers {
		o.Called(m.cfg.Source.Group(), time.Since(began))
	}
}

// observeOutput tells the observers how many records the calls of a commit have produced.
func (m *Member[R]) observeOutput(calls []*scheduler.Call[R]) {
	for _, o := range m.observers {
		var records int64
		for _, c := range m.callsOf(calls) {
			records += c.produced.Load()
		}
		o.Produced(m.cfg.Source.Group(), records)
	}
}
