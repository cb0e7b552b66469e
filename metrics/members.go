package metrics

import (
	"time"

	"github.com/ktxn/ktxn/internal/loop/member"
)

// memberHook is an alias, so that the embedded field is unexported.
type memberHook = member.Hook

// observer is a collector as a member.Observer.
type observer struct{ c *Collector }

func (o observer) Started(name string, m member.Observed) {
	o.c.mu.Lock()
	defer o.c.mu.Unlock()
	put(&o.c.members, m, name)
}

func (o observer) Stopped(m member.Observed) {
	o.c.mu.Lock()
	defer o.c.mu.Unlock()
	delete(o.c.members, m)
}

func (o observer) Called(name string, took time.Duration) {
	var labels []string
	o.c.update(name, func(g *group) { labels = g.labels })
	if labels != nil && o.c.observe != nil {
		o.c.observe(Sample{Name: handlerDuration, Labels: labels, Value: took.Seconds()})
	}
}

func (o observer) Rebalanced(name string) {
	o.c.update(name, func(g *group) { g.rebalances++ })
}

func (o observer) Produced(name string, records int64) {
	o.c.update(name, func(g *group) { g.output += float64(records) })
}

func (o observer) PassedOver(name string, records int) {
	o.c.update(name, func(g *group) { g.passedOver += float64(records) })
}
