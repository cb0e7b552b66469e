package metrics

import (
	"errors"
	"math"

	"github.com/ktxn/ktxn/outbox"
)

var (
	_ outbox.HookCommit  = (*Collector)(nil)
	_ outbox.HookFailure = (*Collector)(nil)
	_ outbox.HookRun     = (*Collector)(nil)
)

// relayGroup holds the running relays of one name, and their counters.
type relayGroup struct {
	running map[*outbox.Relay]struct{}

	sent, setAside float64
	failures       map[string]float64 // by Op
}

// relayOps are the failures that have a series from the start.
var relayOps = []string{"lease", "recover", "select", "find topic", "send", "delete", "set aside", "count rows"}

func (g *relayGroup) gather(all series, name string) {
	all.add(relaySent, g.sent, name)
	all.add(relaySetAside, g.setAside, name)
	for _, op := range relayOps {
		all.add(relayFailures, 0, name, op)
	}
	for op, n := range g.failures {
		all.add(relayFailures, n, name, op)
	}
}

// gatherRelay adds the gauges of one relay.
// It takes the maximum over the relays of a name, since they all count the same table.
func gatherRelay(all series, name string, st outbox.Status) {
	all.merge(math.Max, relayActive, oneIf(st.Active), name)
	// Failed rows have their own metric. Here they would hide an outage that begins later.
	all.merge(math.Max, relayFailing, oneIf(st.Err != nil && !errors.Is(st.Err, outbox.ErrFailedRows)), name)
	if b := st.Backlog; b != nil {
		all.merge(math.Max, relayBacklog, float64(b.Rows), name)
		all.merge(math.Max, relayOldestAge, b.OldestAge.Seconds(), name)
		all.merge(math.Max, relayFailed, float64(b.Failed), name)
	}
}

// updateRelays calls change with the relays of a name, under c.mu.
// It ignores a name without a running relay.
func (c *Collector) updateRelays(name string, change func(*relayGroup)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if g := c.relays[name]; g != nil {
		change(g)
	}
}

// OnRelayStart implements [outbox.HookRun].
func (c *Collector) OnRelayStart(r *outbox.Relay) {
	name := r.Name()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.relays[name] == nil {
		put(&c.relays, name, new(relayGroup))
	}
	put(&c.relays[name].running, r, struct{}{})
}

// OnRelayStop implements [outbox.HookRun].
func (c *Collector) OnRelayStop(r *outbox.Relay, _ error) {
	name := r.Name()
	c.updateRelays(name, func(g *relayGroup) {
		delete(g.running, r)
		if len(g.running) == 0 {
			delete(c.relays, name)
		}
	})
}

// OnRelayCommit implements [outbox.HookCommit].
func (c *Collector) OnRelayCommit(commit outbox.Commit) {
	c.updateRelays(commit.Relay, func(g *relayGroup) { g.sent += float64(commit.Rows) })
}

// OnRelayFailure implements [outbox.HookFailure].
func (c *Collector) OnRelayFailure(f outbox.Failure) {
	isSetAside := errors.As(f.Err, new(*outbox.RowError))
	c.updateRelays(f.Relay, func(g *relayGroup) {
		put(&g.failures, f.Op, g.failures[f.Op]+1)
		g.setAside += oneIf(isSetAside)
	})
}
