package shareconsumer

import (
	"sync"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// groupQuotas holds the quotas of a netclient's share groups. A group's members on one netclient have the same user and client ID,
// and so share a quota at each broker. With one each, they would be throttled in turn, and each would cost the same records
// a delivery. Other groups count their own deliveries, so one group's throttle does not slow them.
type groupQuotas struct {
	mu      sync.Mutex // guards byGroup and its values
	byGroup map[string]*brokerQuotas
}

// brokerQuotas holds the quotas of one group.
type brokerQuotas struct {
	members  int // how many consumers are open
	byBroker map[int32]*quota
}

func groupQuotasOf(tc *transport.Client) *groupQuotas {
	return door.Get(tc.ShareQuotas(), func() *groupQuotas {
		return &groupQuotas{byGroup: make(map[string]*brokerQuotas)}
	})
}

// join counts a member of the group. quotaAt returns the group's quota at a broker. The group's quotas are
// forgotten when every member has called leave. Calling leave again does nothing.
func (g *groupQuotas) join(group string) (quotaAt func(broker int32) *quota, leave func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	quotas := g.byGroup[group]
	if quotas == nil {
		quotas = &brokerQuotas{byBroker: make(map[int32]*quota)}
		g.byGroup[group] = quotas
	}
	quotas.members++

	quotaAt = func(broker int32) *quota {
		g.mu.Lock()
		defer g.mu.Unlock()
		if quotas.byBroker[broker] == nil {
			quotas.byBroker[broker] = new(quota)
		}
		return quotas.byBroker[broker]
	}
	leave = sync.OnceFunc(func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		quotas.members--
		if quotas.members == 0 {
			delete(g.byGroup, group)
		}
	})
	return quotaAt, leave
}
