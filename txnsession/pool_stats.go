package txnsession

import (
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// PoolStats is the usage of a pool.
type PoolStats struct {
	// Prefix is the prefix of the pool's transactional IDs.
	Prefix string
	// Idle, Acquired and Restoring are numbers of sessions. A session is restoring from its
	// [Pool.Release] until it is in StateReady.
	Idle, Acquired, Restoring int
	// Waiting is how many callers wait for an idle session.
	Waiting int
	// Fenced is true once the pool has found that another process has taken over.
	Fenced bool
}

// Stats returns the pool's current usage. It does not block.
func (p *Pool) Stats() PoolStats {
	p.mu.Lock()
	defer p.mu.Unlock()
	st := PoolStats{
		Prefix:   p.prefix,
		Idle:     len(p.idle),
		Acquired: len(p.lent),
		Waiting:  int(p.waiting.Load()),
		Fenced:   p.lostID != nil && IsFenced(p.lostID),
	}
	for _, id := range p.ids {
		if id.restored != nil {
			st.Restoring++
		}
	}
	return st
}

// HookPool is called when a pool starts and stops lending sessions. Register it like
// [HookStateChange]. It must be fast, and may call only [Pool.Stats].
type HookPool interface {
	// OnPoolOpen is called once, when Initialize has succeeded.
	OnPoolOpen(*Pool)
	// OnPoolClose follows OnPoolOpen once, when the pool is closed.
	OnPoolClose(*Pool)
}

// reportOpen calls OnPoolOpen. If Close has begun meanwhile, it also calls OnPoolClose, which Close must not call
// before OnPoolOpen has returned.
func (p *Pool) reportOpen() {
	transport.CallHooks(p.tc, func(h HookPool) { h.OnPoolOpen(p) })
	p.mu.Lock()
	p.announced = true
	missedClose := p.closeBegun
	p.mu.Unlock()
	if missedClose {
		p.reportClose()
	}
}

func (p *Pool) reportClose() {
	transport.CallHooks(p.tc, func(h HookPool) { h.OnPoolClose(p) })
}
