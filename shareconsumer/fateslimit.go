package shareconsumer

import (
	"cmp"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// deliveryLimit is what fates knows of the group's share.delivery.count.limit. It is read only once a record could
// be at the limit, so a consumer whose records succeed at their first delivery sends no request for it.
type deliveryLimit struct {
	isRequested bool
	value       int64         // 0 until the request has ended
	undecided   *lockedRecord // the most delivered of the records that went back to the group meanwhile
}

// learnLimitFor starts to read the limit if r could be at it.
func (f *fates) learnLimitFor(r *lockedRecord) {
	pr := f.proto
	if r.deliveryCount < minDeliveryLimit || f.limit.isRequested || pr.isClosing() {
		return
	}
	f.limit.isRequested = true
	pr.work.Go(f.readLimit)
}

// readLimit assumes Kafka's default if the group has no setting, or the consumer may not read it. mu is not held.
func (f *fates) readLimit() {
	pr := f.proto
	settings, _ := query.DescribeConfigs(pr.closing, pr.tc, transport.AnyNode(), groupResource, pr.group, deliveryLimitSetting)
	limit, _ := settings.Int(deliveryLimitSetting)
	pr.mu.Lock()
	defer pr.mu.Unlock()
	f.limit.value = cmp.Or(limit, defaultDeliveryLimit)
	if r := f.limit.undecided; r != nil {
		f.limit.undecided = nil
		f.returnedToGroup(r)
	}
}

// returnedToGroup is called for a record that goes back to the group unfinished.
func (f *fates) returnedToGroup(r *lockedRecord) {
	if !f.isOn() {
		return
	}
	f.learnLimitFor(r)
	limit := &f.limit
	if isReading := limit.isRequested && limit.value == 0; isReading {
		if limit.undecided == nil || r.deliveryCount > limit.undecided.deliveryCount {
			limit.undecided = r
		}
		return
	}
	if int64(r.deliveryCount) >= cmp.Or(limit.value, defaultDeliveryLimit) {
		f.warn(warnLastDelivery, r)
	}
}
