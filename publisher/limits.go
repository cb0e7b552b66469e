package publisher

// defaultSessions is the size of a publisher's pool without the option Sessions.
const defaultSessions = 32

// limits divides a publisher's sessions among its kinds of attempts. Most of them are a reserve: an ID that has
// written to a stalled partition can begin no transaction until that partition has accepted its marker.
type limits struct {
	// maxRunning is how many groups from the queue run concurrently. With more, the groups are smaller, and the
	// brokers spend their time on transactions instead of records.
	maxRunning int
	// maxScouts limits the sessions that all scouts hold, and leaves the rest to other attempts. It is at least 1,
	// because only a scout ends a quarantine.
	maxScouts int
	// While manyScouts run, no partition gets a second one. Five stalled partitions would otherwise reach the
	// default maxScouts, and a healthy partition that is put in quarantine later would get no scout to release it.
	manyScouts int
}

// limitsFor returns the limits for a pool of n sessions. With the default, they are 4, 24 and 8.
func limitsFor(n int) limits {
	return limits{maxRunning: (n + 7) / 8, maxScouts: max(n*3/4, 1), manyScouts: max(n/4, 2)}
}
