package metrics

import (
	"errors"
	"math"
	"strconv"

	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
)

var (
	_ publisher.HookCall      = (*Collector)(nil)
	_ publisher.HookPublisher = (*Collector)(nil)
)

// callResult is how a call of Publish has ended.
type callResult int

const (
	callCommitted callResult = iota
	callRejected
	callNotCommitted
	callUnknown
)

var callResultLabels = [...]string{
	callCommitted: "committed", callRejected: "rejected", callNotCommitted: "not_committed", callUnknown: "unknown",
}

func resultOf(err error) callResult {
	switch {
	case err == nil:
		return callCommitted
	case errors.Is(err, publisher.ErrRejected):
		return callRejected
	case txnsession.IsNotCommitted(err):
		return callNotCommitted
	}
	return callUnknown
}

// publisherGroup holds the open publishers of one prefix, and their counters. There are two after a takeover.
type publisherGroup struct {
	open   map[*publisher.Publisher]struct{}
	labels [len(callResultLabels)][]string // by result; built once, so that an observation does not allocate

	calls                [len(callResultLabels)]float64 // by result
	repeated             float64
	transactionsOfClosed float64 // keeps the counter from falling when one of two publishers is closed
}

func newPublisherGroup(prefix string) *publisherGroup {
	g := new(publisherGroup)
	for result, label := range callResultLabels {
		g.labels[result] = []string{validLabel(prefix), label}
	}
	return g
}

func (g *publisherGroup) gather(all series, prefix string) {
	for result, label := range callResultLabels {
		all.add(publisherCalls, g.calls[result], prefix, label)
	}
	all.add(publisherRepeated, g.repeated, prefix)
	all.add(publisherTransactions, g.transactionsOfClosed, prefix)
}

func gatherPublisher(all series, st *publisher.Stats) {
	all.add(publisherTransactions, float64(st.Transactions), st.Prefix)
	all.add(publisherWaiters, float64(st.WaitingForMetadata), st.Prefix, "metadata")
	all.add(publisherWaiters, float64(st.WaitingForPartition), st.Prefix, "partition")
	all.add(publisherWaiters, float64(st.WaitingForBuffer), st.Prefix, "buffer")
	all.add(publisherWaiters, float64(st.WaitingInQueue), st.Prefix, "queue")
	all.add(publisherWaiters, float64(st.InTransaction), st.Prefix, "transaction")
	for _, p := range st.Stalled {
		all.merge(math.Max, publisherStalled, 1, st.Prefix, p.Topic, strconv.Itoa(int(p.Partition)))
	}
}

// OnPublisherOpen implements [publisher.HookPublisher].
func (c *Collector) OnPublisherOpen(p *publisher.Publisher) {
	prefix := p.Stats().Prefix
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.publishers[prefix] == nil {
		put(&c.publishers, prefix, newPublisherGroup(prefix))
	}
	put(&c.publishers[prefix].open, p, struct{}{})
}

// OnPublisherClose implements [publisher.HookPublisher].
func (c *Collector) OnPublisherClose(p *publisher.Publisher) {
	st := p.Stats()
	c.mu.Lock()
	defer c.mu.Unlock()
	g := c.publishers[st.Prefix]
	if g == nil {
		return
	}
	g.transactionsOfClosed += float64(st.Transactions)
	delete(g.open, p)
	if len(g.open) == 0 {
		delete(c.publishers, st.Prefix)
	}
}

// OnPublisherCall implements [publisher.HookCall].
func (c *Collector) OnPublisherCall(call publisher.Call) {
	result := resultOf(call.Err)
	c.mu.Lock()
	g := c.publishers[call.Prefix]
	if g != nil {
		g.calls[result]++
		g.repeated += oneIf(call.Attempts > 1)
	}
	c.mu.Unlock()
	if g != nil && c.observe != nil {
		c.observe(Sample{Name: publisherCallDuration, Labels: g.labels[result], Value: call.Duration.Seconds()})
	}
}
