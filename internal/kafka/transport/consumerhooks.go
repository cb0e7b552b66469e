package transport

import (
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
)

// WithConsumerHooks returns the options for any number of kgo clients that consume beside c: opts, with
// their hooks and those of c. Each hook gets each event once, and knows of one client at a time.
//
// A hook in opts replaces those of c that have its type, not only itself: two tracers would each start
// a span for a record, and then both end the second.
func (c *Client) WithConsumerHooks(opts []kgo.Opt) ([]kgo.Opt, error) {
	// kgo.WithHooks only adds hooks, so the options themselves must be found and left out.
	hookOpts, others, err := kgocompat.Split(opts, "kgo.WithHooks")
	if err != nil {
		return nil, err
	}
	own, err := kgocompat.PeekHooks(hookOpts)
	if err != nil {
		return nil, err
	}
	inherited := slices.DeleteFunc(slices.Clone(c.hooks), func(h kgo.Hook) bool {
		return slices.ContainsFunc(own, func(o kgo.Hook) bool { return kgocompat.SameType(o, h) })
	})
	hooks := eventHooks(slices.Concat(inherited, own))
	for _, h := range own {
		a := &announcer{hook: h, key: h, all: &c.announced}
		if !kgocompat.IsComparable(h) {
			a.key = a
		}
		if !slices.Contains(c.hooks, a.key) { // otherwise it knows the lookup lane
			hooks = append(hooks, a)
		}
	}
	return append(others, kgo.WithHooks(hooks...)), nil
}

// announcements has the hooks that were told of a consumer's client, and not yet that it is closed.
type announcements struct {
	// mu is held while such a hook runs: a client's other events must wait until kprom has created
	// its metrics.
	mu     sync.Mutex
	byHook map[kgo.Hook]*announcement
}

// announcement tracks the clients that share one hook.
type announcement struct {
	first *kgo.Client // the only client that the hook was told of
	open  int         // number of clients that are not closed yet
}

// announcer presents the clients that share a hook as one: the first, which stays open until the last
// is closed.
type announcer struct {
	hook kgo.Hook
	key  kgo.Hook // hook, unless that cannot be compared
	all  *announcements
}

func (a *announcer) OnNewClient(cl *kgo.Client) {
	a.all.mu.Lock()
	defer a.all.mu.Unlock()
	if known := a.all.byHook[a.key]; known != nil {
		known.open++
		return
	}
	if a.all.byHook == nil {
		a.all.byHook = make(map[kgo.Hook]*announcement)
	}
	a.all.byHook[a.key] = &announcement{first: cl, open: 1}
	if h, ok := a.hook.(kgo.HookNewClient); ok {
		h.OnNewClient(cl)
	}
}

func (a *announcer) OnClientClosed(*kgo.Client) {
	a.all.mu.Lock()
	defer a.all.mu.Unlock()
	known := a.all.byHook[a.key]
	if known == nil { // a callback has closed the client too
		return
	}
	known.open--
	if known.open > 0 {
		return
	}
	delete(a.all.byHook, a.key)
	if h, ok := a.hook.(kgo.HookClientClosed); ok {
		h.OnClientClosed(known.first)
	}
}
