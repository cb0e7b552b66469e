package txnsession

import "time"

// lateRequests is what a session knows of requests that got no response and may reach the coordinator
// after their retries. Two kinds leave the same traces as another owner:
//
//   - A first InitProducerId fences the session that sent it. No client can prevent that, and the result
//     looks like a successor that has not begun a transaction. So while such a request may still
//     arrive, that state is fatal without IsFenced.
//   - Before TV2, a registration that arrives after its transaction's end opens another with the same epoch.
//     A timeout or the session's own InitProducerId then aborts that one. If the session has seen it open, it
//     recognizes the start time and adopts the next epoch. Otherwise it fails without IsFenced.
//
// The session's mu guards it. A pool passes it on when it replaces a session.
type lateRequests struct {
	takeoverUntil time.Time // until when a first InitProducerId may arrive

	hasWork   bool
	workOf    identity // with which a registration may arrive, if hasWork
	openStart int64    // the start time in milliseconds of the last transaction of workOf that was seen open
}

// expectWork records that a pre-TV2 request that adds work to a transaction of held got no response.
func (l *lateRequests) expectWork(held identity) {
	if !l.expectsWork(held) {
		l.hasWork, l.workOf, l.openStart = true, held, 0
	}
}

func (l *lateRequests) expectsWork(held identity) bool { return l.hasWork && l.workOf == held }

// observe records the start time of a transaction that such a request may have opened.
func (l *lateRequests) observe(st txnState) {
	if st.IsOngoing() && l.expectsWork(st.Identity()) {
		l.openStart = st.StartTimestamp
	}
}

// sawOpen reports whether st describes a transaction that was seen open with the identity held.
func (l *lateRequests) sawOpen(held identity, st txnState) bool {
	return l.expectsWork(held) && l.openStart > 0 && l.openStart == st.StartTimestamp
}
