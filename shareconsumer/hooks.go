package shareconsumer

import (
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// LostLocks describes records whose locks a consumer lost before they were acknowledged: a
// lock expired, a connection broke, a leader changed or an acknowledgement failed. Each
// such loss counts toward the record's delivery limit.
type LostLocks struct {
	// Group is the share group.
	Group string
	// Records is how many locks were lost since the last call.
	Records int
}

// HookLocksLost is called when a consumer, loop or sink finds that it has lost locks. It may
// notice an expiry only when it next uses or receives the record. Locks that Close releases
// do not count. Register it with netclient.WithHooks. It must be fast and safe for
// concurrent use.
type HookLocksLost interface {
	// OnLocksLost is passed what was lost.
	OnLocksLost(LostLocks)
}

// hooks holds the user's fetch-related hooks.
type hooks struct {
	onBuffered   []kgo.HookFetchRecordBuffered
	onUnbuffered []kgo.HookFetchRecordUnbuffered
	onBatchRead  []kgo.HookFetchBatchRead
	hasLocksLost bool // some hook implements HookLocksLost
}

func (h *hooks) add(hook kgo.Hook) {
	if hook, ok := hook.(kgo.HookFetchRecordBuffered); ok {
		h.onBuffered = append(h.onBuffered, hook)
	}
	if hook, ok := hook.(kgo.HookFetchRecordUnbuffered); ok {
		h.onUnbuffered = append(h.onUnbuffered, hook)
	}
	if hook, ok := hook.(kgo.HookFetchBatchRead); ok {
		h.onBatchRead = append(h.onBatchRead, hook)
	}
	if _, ok := hook.(HookLocksLost); ok {
		h.hasLocksLost = true
	}
}

// polled notifies the hooks of the records that Poll returns.
func (h *hooks) polled(recs []*Record) {
	for _, hook := range h.onUnbuffered {
		for _, r := range recs {
			hook.OnFetchRecordUnbuffered(r.Record, true)
		}
	}
}

func (h *hooks) buffered(r *kgo.Record) {
	for _, hook := range h.onBuffered {
		hook.OnFetchRecordBuffered(r)
	}
}

// readDirectly notifies the hooks of records that were fetched outside the group, and pass no buffer.
func (h *hooks) readDirectly(recs []*Record) {
	for _, r := range recs {
		h.buffered(r.Record)
		if r.lock != nil {
			r.lock.from.raw.keepContext(r.Record)
		}
	}
	h.polled(recs)
}

// unlockAndNotify releases mu and, if notifications are pending, starts a goroutine to call
// OnAcks and the hooks. Calling them inline could deadlock: the application may be holding a
// lock that its OnAcks takes.
func (pr *protocol) unlockAndNotify() {
	if !pr.notifying && pr.hasNotices() {
		pr.notifying = true
		go pr.notify()
	}
	pr.mu.Unlock()
}

// hasNotices reports whether notify has anything to report. mu is held.
func (pr *protocol) hasNotices() bool {
	return len(pr.results) > 0 || len(pr.unbuffered) > 0 || pr.noRenewalsErr != nil || pr.lostLocks > 0
}

// notify calls OnAcks and the hooks until no notifications are pending. Only one goroutine
// runs it at a time, so the calls stay in order.
func (pr *protocol) notify() {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	for pr.hasNotices() {
		results := pr.results
		unbuffered := pr.unbuffered
		noRenewals := pr.noRenewalsErr
		lostLocks := pr.lostLocks
		pr.results = nil
		pr.unbuffered = nil
		pr.noRenewalsErr = nil
		pr.lostLocks = 0
		pr.mu.Unlock()
		if noRenewals != nil {
			pr.reportNoRenewals(noRenewals)
		}
		if lostLocks > 0 {
			transport.CallHooks(pr.tc, func(h HookLocksLost) { h.OnLocksLost(LostLocks{Group: pr.group, Records: lostLocks}) })
		}
		if len(results) > 0 {
			pr.cfg.onAcks(results)
		}
		for _, h := range pr.hooks.onUnbuffered {
			for _, r := range unbuffered {
				h.OnFetchRecordUnbuffered(r, false)
			}
		}
		pr.mu.Lock()
	}
	pr.notifying = false
	if len(pr.flushing) > 0 || pr.isClosing() {
		pr.wakeWaiters()
	}
}

// countLostLocks adds n locks to the next call of HookLocksLost. mu is held.
func (pr *protocol) countLostLocks(n int) {
	if pr.hooks.hasLocksLost && !pr.isClosing() {
		pr.lostLocks += n
	}
}
