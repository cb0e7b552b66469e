package shareconsumer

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

// countLostLocks queues a notification. c.mu is held.
func (c *Consumer) countLostLocks(n int) {
	if len(c.hooks.onLocksLost) > 0 && !c.isClosing() {
		c.lostLocks += n
	}
}

// finishLost finishes a record that is no longer held. If its whole acquisition is lost, it was
// counted then. c.mu is held.
func (r *lockedRecord) finishLost() {
	if r.stage != done && !r.from.lost() {
		r.from.c.countLostLocks(1)
	}
	r.finish()
}
