package metrics

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

// Every metric is defined (desc.go) and collected once, in this package. The plugins are separate
// modules that use only its exported API, so they need no release when a metric is added. The names of
// metrics and labels are part of that API.
//
// Gauges are read from the running sessions, pools, publishers, loops and views at each export. A stored
// gauge could outlive its subject, and keep reporting the last value of a loop that has stopped.

// Collector is a hook that collects metrics. Create one with New, and pass it to netclient.WithHooks,
// for any number of netclients. It is safe for concurrent use.
//
// Its methods that begin with On implement the hooks; do not call them. Later releases may add more,
// so a hook that wraps a Collector should embed it.
type Collector struct {
	memberHook
	dropHook

	observe func(Sample)

	mu         sync.Mutex // guards what follows; never held while a session, pool, publisher, loop, member, relay or view is called
	counts     counts
	retries    map[int16]float64                // the number of retries, by API key
	dropped    map[string]float64               // the number of dropped records, by cause
	sessions   map[*txnsession.Session]struct{} // the sessions that are in a transaction
	pools      map[*txnsession.Pool]struct{}
	publishers map[string]*publisherGroup // by prefix
	loops      map[*txnloop.Loop]struct{}
	members    map[member.Observed]string // the group's name for each running member
	groups     map[string]*group          // the groups with a running loop or sink
	relays     map[string]*relayGroup
	views      map[state.AnyView]time.Time // when each running view's Run began
}

// New returns a collector. observe, if not nil, is passed each observation of a histogram. It must be
// fast and safe for concurrent use, and must not modify the labels.
func New(observe func(Sample)) *Collector {
	c := &Collector{observe: observe}
	c.memberHook = member.HookFor(observer{c})
	c.dropHook = writer.DropHookFor(c.countDroppedRecord)
	return c
}

// put adds an entry to a map that may be nil.
func put[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = make(map[K]V)
	}
	(*m)[key] = value
}

// Gather returns the current value of each series of the counters and gauges, sorted by name and
// labels. It does no I/O.
func (c *Collector) Gather() []Sample {
	all := make(series)
	c.mu.Lock()
	c.gatherCounts(all)
	for name, g := range c.groups {
		g.gather(all, name)
	}
	var relays []*outbox.Relay
	for name, g := range c.relays {
		g.gather(all, name)
		relays = slices.AppendSeq(relays, maps.Keys(g.running))
	}
	var publishers []*publisher.Publisher
	for prefix, g := range c.publishers {
		g.gather(all, prefix)
		publishers = slices.AppendSeq(publishers, maps.Keys(g.open))
	}
	sessions := slices.Collect(maps.Keys(c.sessions))
	pools := slices.Collect(maps.Keys(c.pools))
	loops := slices.Collect(maps.Keys(c.loops))
	members := maps.Clone(c.members)
	views := maps.Clone(c.views)
	c.mu.Unlock()

	all.add(buildInfo, 1, version())
	gatherOpen(all, sessions)
	for _, p := range pools {
		gatherPool(all, p.Stats())
	}
	for _, p := range publishers {
		gatherPublisher(all, new(p.Stats()))
	}
	for _, l := range loops {
		gatherLoop(all, l.Group(), l.Status())
	}
	for m, name := range members {
		for topic, age := range m.Ages() {
			all.merge(math.Max, oldestRecordAge, age.Seconds(), name, topic)
		}
	}
	for _, r := range relays {
		gatherRelay(all, r.Name(), r.Status())
	}
	for v, startedAt := range views {
		gatherView(all, v.Topic(), v.Status(), startedAt)
	}
	return slices.SortedFunc(maps.Values(all), func(a, b Sample) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), slices.Compare(a.Labels, b.Labels))
	})
}

// series merges samples that have the same name and labels, as those of two loops of one group do.
// Prometheus would reject the whole scrape because of a duplicate, or a label that is not UTF-8.
type series map[string]Sample

func (all series) merge(combine func(a, b float64) float64, name string, value float64, labels ...string) {
	for i, label := range labels {
		labels[i] = validLabel(label)
	}
	key := name + "\xff" + strings.Join(labels, "\xff")
	if known, ok := all[key]; ok {
		value = combine(known.Value, value)
	}
	all[key] = Sample{Name: name, Labels: labels, Value: value}
}

func (all series) add(name string, value float64, labels ...string) {
	all.merge(func(a, b float64) float64 { return a + b }, name, value, labels...)
}

func validLabel(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }

func oneIf(holds bool) float64 {
	if holds {
		return 1
	}
	return 0
}
