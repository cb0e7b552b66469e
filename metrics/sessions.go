package metrics

import (
	"errors"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

var (
	_ netclient.HookRetry          = (*Collector)(nil)
	_ shareconsumer.HookLocksLost  = (*Collector)(nil)
	_ txnsession.HookCommit        = (*Collector)(nil)
	_ txnsession.HookPool          = (*Collector)(nil)
	_ txnsession.HookSessionChange = (*Collector)(nil)
	_ txnsession.HookTxnEnd        = (*Collector)(nil)
)

// dropHook is an alias, so that the embedded field is unexported.
type dropHook = writer.DropHook

// counts holds the counters that last as long as the collector.
type counts struct {
	committed, aborted, empty, unknown float64
	fences, repairedMarkers, lostLocks float64
}

// commonRequests are those whose retries have a series from the start.
var commonRequests = []kmsg.Key{kmsg.InitProducerID, kmsg.Produce, kmsg.TxnOffsetCommit, kmsg.EndTxn}

// gatherCounts adds the counters that last as long as the collector. c.mu must be held.
func (c *Collector) gatherCounts(all series) {
	all.add(transactions, c.counts.committed, "committed")
	all.add(transactions, c.counts.aborted, "aborted")
	all.add(transactions, c.counts.empty, "empty")
	all.add(transactions, c.counts.unknown, "unknown")
	all.add(fences, c.counts.fences)
	all.add(repairedMarkers, c.counts.repairedMarkers)
	all.add(lostLocks, c.counts.lostLocks)
	for _, cause := range writer.DropCauses() {
		all.add(droppedRecords, c.dropped[cause], cause)
	}
	for _, key := range commonRequests {
		all.add(requestRetries, 0, key.Name())
	}
	for key, n := range c.retries {
		all.add(requestRetries, n, kmsg.NameForKey(key))
	}
}

func gatherOpen(all series, sessions []*txnsession.Session) {
	var open, oldest float64
	for _, s := range sessions {
		if since := s.OpenSince(); !since.IsZero() {
			open++
			oldest = max(oldest, time.Since(since).Seconds())
		}
	}
	all.add(openTransactions, open)
	all.add(oldestAge, oldest)
}

func gatherPool(all series, st txnsession.PoolStats) {
	all.add(poolSessions, float64(st.Idle), st.Prefix, "idle")
	all.add(poolSessions, float64(st.Acquired), st.Prefix, "acquired")
	all.add(poolSessions, float64(st.Restoring), st.Prefix, "restoring")
	all.add(poolWaiters, float64(st.Waiting), st.Prefix)
	all.merge(math.Max, poolFenced, oneIf(st.Fenced), st.Prefix)
}

// OnSessionChange implements [txnsession.HookSessionChange].
func (c *Collector) OnSessionChange(s *txnsession.Session, change txnsession.StateChange) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch change.To {
	case txnsession.StateUninitialized, txnsession.StateInitializing: // the last transaction may still be open
	case txnsession.StateReady, txnsession.StateFatalError, txnsession.StateClosed:
		delete(c.sessions, s)
	default:
		put(&c.sessions, s, struct{}{})
	}
	if change.To == txnsession.StateFatalError && txnsession.IsFenced(change.Err) {
		c.counts.fences++
	}
}

// OnTxnEnd implements [txnsession.HookTxnEnd].
func (c *Collector) OnTxnEnd(_ string, v txnsession.Verdict, _ time.Duration, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch v {
	case txnsession.Committed:
		c.counts.committed++
	case txnsession.Aborted:
		c.counts.aborted++
	case txnsession.Nothing:
		c.counts.empty++
	default:
		c.counts.unknown++
	}
}

// OnCommit implements [txnsession.HookCommit].
func (c *Collector) OnCommit(_ string, took time.Duration, err error) {
	if err == nil && c.observe != nil {
		c.observe(Sample{Name: commitDuration, Value: took.Seconds()})
	}
}

// OnRetry implements [netclient.HookRetry].
func (c *Collector) OnRetry(r netclient.Retry) {
	isRepair := errors.Is(r.Err, txnsession.ErrLostMarker)
	c.mu.Lock()
	defer c.mu.Unlock()
	if isRepair && r.Key == int16(kmsg.WriteTxnMarkers) {
		c.counts.repairedMarkers++
		return
	}
	put(&c.retries, r.Key, c.retries[r.Key]+1)
}

func (c *Collector) countDroppedRecord(cause string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	put(&c.dropped, cause, c.dropped[cause]+1)
}

// OnLocksLost implements [shareconsumer.HookLocksLost].
func (c *Collector) OnLocksLost(lost shareconsumer.LostLocks) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts.lostLocks += float64(lost.Records)
}

// OnPoolOpen implements [txnsession.HookPool].
func (c *Collector) OnPoolOpen(p *txnsession.Pool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	put(&c.pools, p, struct{}{})
}

// OnPoolClose implements [txnsession.HookPool].
func (c *Collector) OnPoolClose(p *txnsession.Pool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.pools, p)
}
