package calltest_test

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// period includes both of its ends.
type period struct{ from, to time.Time }

// checkRewinds must follow the end of every member.
func (g *shareGroup) checkRewinds() {
	for _, m := range g.members {
		for _, d := range m.deliveries {
			g.checkIsReturnedOnce(d)
			if !d.rewound.IsZero() {
				g.checkRewindUsesNoDelivery(d)
				g.checkRewoundIsReturned(d)
			}
		}
	}
}

// mayBeInTransaction allows for KIP-1289, where a record can join the transaction although the call fails.
func (d *delivery) mayBeInTransaction() bool {
	return d.isInTransaction || d.hasFailedWithErr && d.member.g.mechanism != claimLog
}

// isCertainlyLockedAt reports whether none of the documented reasons lets the order go back to the group by then.
func (d *delivery) isCertainlyLockedAt(at time.Time) bool {
	m := d.member
	isRenewed := m.g.autoRenews && !d.mayBeInTransaction() // a transaction may stop the renewals
	mayHaveExpired := !isRenewed && !at.Before(d.lockExpires)
	isReleased := d.mark == kgo.AckRelease || d.isReleased || d.mayBeInTransaction() && m.releasesOnAbort
	isDisrupted := slices.ContainsFunc(m.disruptions, func(p period) bool { return !p.to.Before(d.polled) && !p.from.After(at) })
	return at.Before(m.closed) && !mayHaveExpired && !isReleased && !isDisrupted
}

// checkRewindUsesNoDelivery requires that no broker delivers a rewound order again before its member has polled it.
func (g *shareGroup) checkRewindUsesNoDelivery(d *delivery) {
	next, isAcquired := g.acquisitions.after(d)
	g.seen.note("a rewound order kept its delivery", !d.wasAcknowledged() && len(d.returns()) > 0)
	if isAcquired && d.isCertainlyLockedAt(next.at) && !d.wasReturnedBy(next.at) {
		g.Errorf("delivery count incremented: %v, rewound at %s, was acquired by %s at %s",
			d, d.rewound.UTC().Format(clockFormat), next.by, next.at.UTC().Format(clockFormat))
	}
}

// checkRewoundIsReturned requires that no Poll comes back empty while a rewound order waits for it.
func (g *shareGroup) checkRewoundIsReturned(d *delivery) {
	i := slices.IndexFunc(d.member.emptyPolls, d.rewound.Before)
	if i < 0 || d.mark != 0 || d.mayBeInTransaction() {
		return
	}
	if at := d.member.emptyPolls[i]; d.isCertainlyLockedAt(at) && !d.wasReturnedBy(at) {
		g.Errorf("stranded: %v was rewound, and a Poll returned nothing at %s", d, at.UTC().Format(clockFormat))
	}
}

// checkIsReturnedOnce requires that Poll repeats a delivery only after the member has given it back. So a rewind may not
// return an order that is marked or committed, nor one that a later Poll has returned.
func (g *shareGroup) checkIsReturnedOnce(d *delivery) {
	returns := d.returns()
	if len(returns) == 0 {
		return
	}
	next := returns[0]
	wasRewound := !d.rewound.IsZero() && !d.rewound.After(next.polled)
	isGivenBack := (wasRewound || d.mayBeInTransaction()) && !d.isFinished()
	if !isGivenBack || next.poll == d.poll {
		g.Errorf("returned twice: %v, and again at %s", d, next.polled.UTC().Format(clockFormat))
	}
}

// returns lists what the member's Polls have returned after d for the same delivery of the broker.
func (d *delivery) returns() []*delivery {
	all := d.member.deliveries
	return slices.DeleteFunc(slices.Clone(all[slices.Index(all, d)+1:]), func(other *delivery) bool {
		return other.order != d.order || other.DeliveryCount() != d.DeliveryCount()
	})
}

func (d *delivery) wasReturnedBy(at time.Time) bool {
	returns := d.returns()
	return len(returns) > 0 && !returns[0].polled.After(at)
}
