package metrics

import (
	"cmp"
	"math"
	"strconv"
	"time"

	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

var _ state.HookRun = (*Collector)(nil)

// gatherTable adds the gauges of one partition of a table.
// It takes the maximum, because two loops of a group may both report a partition during a rebalance.
func gatherTable(all series, name string, p txnloop.PartitionStatus) {
	t := p.Table
	index := strconv.Itoa(int(p.Partition))
	all.merge(math.Max, tableRestoring, oneIf(t.Restoring), name, p.Topic, index)
	all.merge(math.Max, tableRemaining, float64(t.Remaining), name, p.Topic, index)
	all.merge(math.Max, tableKeys, float64(t.Keys), name, p.Topic, index)
	all.merge(math.Max, tableSize, float64(t.Bytes), name, p.Topic, index)
}

// gatherView adds the gauges of one view.
// It lets the worst of a topic's views decide. Their sizes add up, since each has its own copy.
func gatherView(all series, topic string, st state.ViewStatus, startedAt time.Time) {
	all.merge(math.Min, viewLoaded, oneIf(st.Loaded), topic)
	all.merge(math.Max, viewFailing, oneIf(st.Err != nil), topic)
	all.merge(math.Max, viewStaleness, time.Since(cmp.Or(st.SyncedAt, startedAt)).Seconds(), topic)
	all.add(viewKeys, float64(st.Keys), topic)
	all.add(viewSize, float64(st.Bytes), topic)
}

// OnViewStart implements [state.HookRun].
func (c *Collector) OnViewStart(v state.AnyView) {
	c.mu.Lock()
	defer c.mu.Unlock()
	put(&c.views, v, time.Now())
}

// OnViewStop implements [state.HookRun].
func (c *Collector) OnViewStop(v state.AnyView, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.views, v)
}
