package metrics

import (
	"math"
	"strconv"
	"time"

	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnloop"
)

var (
	_ txnloop.HookCommit    = (*Collector)(nil)
	_ txnloop.HookFailure   = (*Collector)(nil)
	_ txnloop.HookRun       = (*Collector)(nil)
	_ sharesink.HookCommit  = (*Collector)(nil)
	_ sharesink.HookFailure = (*Collector)(nil)
	_ sharesink.HookRun     = (*Collector)(nil)
)

// group holds the counters of all running loops and sinks of a group.
type group struct {
	loops, sinks int
	labels       []string // the labels of the group's histogram, shared by all observations
	lastCommit   time.Time

	records, deadLetters, discarded, retries float64
	output, rebalances, handlerSeconds       float64
	passedOver                               float64            // records skipped because they were replayed for another group
	failures                                 map[string]float64 // by Op, of which there are a few dozen
}

// commonOps are the failures that have a series from the start. The last three may mean lost records.
var commonOps = []string{"commit", "poll", "last delivery", "reset offset", "reset topic"}

func (g *group) gather(all series, name string) {
	all.add(records, g.records, name)
	all.add(deadLetters, g.deadLetters, name)
	all.add(forOtherGroups, g.passedOver, name)
	all.add(recordRetries, g.retries, name)
	all.add(outputRecords, g.output, name)
	all.add(rebalances, g.rebalances, name)
	if !g.lastCommit.IsZero() {
		all.merge(math.Max, lastCommit, float64(g.lastCommit.UnixMilli())/1000, name)
	}
	for _, op := range commonOps {
		all.add(failures, 0, name, op)
	}
	for op, n := range g.failures {
		all.add(failures, n, name, op)
	}
	if g.loops > 0 {
		all.add(loopHandler, g.handlerSeconds, name)
	}
	if g.sinks > 0 {
		all.add(sinkWorkers, float64(g.sinks), name)
		all.add(discardedRecords, g.discarded, name)
	}
}

// gatherLoop adds the gauges of one loop.
// It lets the worst of a group's loops decide.
func gatherLoop(all series, name string, st txnloop.Status) {
	all.merge(math.Min, loopReady, oneIf(st.Ready), name)
	all.merge(math.Max, loopFailing, oneIf(st.Err != nil), name)
	all.merge(math.Max, loopPaused, oneIf(st.Paused), name)
	var blocked float64
	for _, p := range st.Partitions {
		blocked += oneIf(!p.BlockedSince.IsZero())
		if p.Table != nil {
			gatherTable(all, name, p)
		}
		if p.Lag >= 0 && p.Offset >= 0 {
			index := strconv.Itoa(int(p.Partition))
			all.merge(math.Max, loopLag, float64(p.Lag), name, p.Topic, index)
			all.merge(math.Min, loopOffset, float64(p.Offset), name, p.Topic, index)
			if p.Postponed {
				all.merge(math.Max, loopPostponed, 1, name, p.Topic, index)
			}
		}
	}
	all.add(loopBlocked, blocked, name)
}

// countRuns changes the numbers of a group's loops and sinks, and forgets a group that has neither.
// c.mu is held.
func (c *Collector) countRuns(name string, loops, sinks int) {
	if c.groups[name] == nil {
		put(&c.groups, name, &group{labels: []string{validLabel(name)}})
	}
	g := c.groups[name]
	g.loops += loops
	g.sinks += sinks
	if g.loops+g.sinks <= 0 {
		delete(c.groups, name)
	}
}

// update calls change with a group's counters, under c.mu.
// It ignores what is reported after Run has returned, such as a misused Tx.
func (c *Collector) update(name string, change func(*group)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if g := c.groups[name]; g != nil {
		change(g)
	}
}

func (c *Collector) countFailure(name, op string, affected int, backoff time.Duration) {
	c.update(name, func(g *group) {
		put(&g.failures, op, g.failures[op]+1)
		g.retries += oneIf(affected > 0 && backoff > 0)
	})
}

// OnLoopStart implements [txnloop.HookRun].
func (c *Collector) OnLoopStart(l *txnloop.Loop) {
	name := l.Group()
	c.mu.Lock()
	defer c.mu.Unlock()
	put(&c.loops, l, struct{}{})
	c.countRuns(name, 1, 0)
}

// OnLoopStop implements [txnloop.HookRun].
func (c *Collector) OnLoopStop(l *txnloop.Loop, _ error) {
	name := l.Group()
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.loops, l)
	c.countRuns(name, -1, 0)
}

// OnLoopCommit implements [txnloop.HookCommit].
func (c *Collector) OnLoopCommit(commit txnloop.Commit) {
	c.update(commit.Group, func(g *group) {
		g.lastCommit = time.Now()
		g.records += float64(commit.Records)
		g.deadLetters += float64(commit.DeadLetters)
		g.handlerSeconds += commit.HandlerTime.Seconds()
	})
}

// OnLoopFailure implements [txnloop.HookFailure].
func (c *Collector) OnLoopFailure(f txnloop.Failure) {
	c.countFailure(f.Group, f.Op, f.Records, f.Backoff)
}

// OnSinkStart implements [sharesink.HookRun].
func (c *Collector) OnSinkStart(_, group string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.countRuns(group, 0, 1)
}

// OnSinkStop implements [sharesink.HookRun].
func (c *Collector) OnSinkStop(_, group string, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.countRuns(group, 0, -1)
}

// OnSinkCommit implements [sharesink.HookCommit].
func (c *Collector) OnSinkCommit(commit sharesink.Commit) {
	c.update(commit.Group, func(g *group) {
		g.lastCommit = time.Now()
		g.records += float64(commit.Accepted + commit.Rejected)
		g.deadLetters += float64(commit.DeadLettered)
		g.discarded += float64(commit.Rejected - commit.DeadLettered)
	})
}

// OnSinkFailure implements [sharesink.HookFailure].
func (c *Collector) OnSinkFailure(f sharesink.Failure) {
	c.countFailure(f.Group, f.Op, f.Records, f.Backoff)
}
