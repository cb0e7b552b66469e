package shareconsumer

import "cmp"

// deliveryLimit is what fates knows of the group's share.delivery.count.limit. It is read only once a record could
// be at the limit, so a consumer whose records succeed at their first delivery sends no request for it.
type deliveryLimit struct {
	isRequested bool  // readLimit was started
	value       int64 // the limit; 0 until readLimit has finished
	// undecided is the most delivered of the records that went back to the group while readLimit was
	// running. readLimit then decides whether to warn of it.
	undecided *lockedRecord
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

// readLimit reads the group's delivery limit. It assumes Kafka's default if the group has no setting, or the
// consumer may not read it. Unlike source.learnDeliveryLimit, it runs only once, and does not fall back on
// the brokers' setting. mu is not held.
func (f *fates) readLimit() {
	pr := f.proto
	settings, _ := pr.describeSettings(pr.closing, deliveryLimitSetting)
	limit, _ := settings.Int(deliveryLimitSetting)
	pr.mu.Lock()
	defer pr.mu.Unlock()
	f.limit.value = cmp.Or(limit, defaultDeliveryLimit)
	if r := f.limit.undecided; r != nil {
		f.limit.undecided = nil
		f.returnedToGroup(r)
	}
}

// returnedToGroup warns if a record goes back to the group unfinished in what may be its last delivery.
func (f *fates) returnedToGroup(r *lockedRecord) {
	if !f.isOn() {
		return
	}
	f.learnLimitFor(r)
	limit := &f.limit
	isReading := limit.isRequested && limit.value == 0
	if isReading {
		if limit.undecided == nil || r.deliveryCount > limit.undecided.deliveryCount {
			limit.undecided = r
		}
		return
	}
	if int64(r.deliveryCount) >= cmp.Or(limit.value, defaultDeliveryLimit) {
		f.warn(warnLastDelivery, r)
	}
}
