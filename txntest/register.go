package txntest

import "github.com/twmb/franz-go/pkg/kerr"

// registration adds a share group to a transaction.
type registration struct {
	transactionalID string
	who             identity
	partitions      []int32 // of __share_group_state
}

const shareStateTopic = "__share_group_state"

// addShareGroup registers a share group with the coordinator on behalf of node,
// which leads one of the group's partitions and is about to stage
// acknowledgements. This is inter-broker traffic, so faults do not affect it.
// It returns an error code if the transaction accepts no work, if
// RefuseRegistrations is in effect, or if node has a stale coordinator cached.
//
// stage is called after the checks. The transaction is held, so that it cannot be
// committed before the acknowledgements are staged; stage must not use the coordinator.
// If it returns a nonzero code, nothing is registered.
func (co *coordinator) addShareGroup(node int32, reg registration, stage func() int16) int16 {
	if code := co.nextRejection(); code != 0 {
		return code
	}
	t := co.take(reg.transactionalID)
	if t == nil {
		return kerr.CoordinatorNotAvailable.Code
	}
	defer t.release()
	if t.stale[node] {
		delete(t.stale, node) // node now looks up the new coordinator
		return kerr.NotCoordinator.Code
	}
	return co.join(t, reg, stage)
}

// join is addShareGroup for a transaction that is held, and for AddShareAcksToTxn, by
// which a client registers the group itself. stage may be nil.
func (co *coordinator) join(t *transaction, reg registration, stage func() int16) int16 {
	if code := t.checkWork(reg.who); code != 0 {
		return code
	}
	if stage != nil {
		if code := stage(); code != 0 {
			return code
		}
	}
	co.addPartitions(t, shareStateTopic, reg.partitions...)
	return 0
}

// nextRejection returns the RefuseRegistrations error code for the next
// registration, or 0.
func (co *coordinator) nextRejection() int16 {
	co.mu.Lock()
	defer co.mu.Unlock()
	if co.reject.times <= 0 {
		return 0
	}
	co.reject.times--
	return co.reject.code
}

// RefuseRegistrations makes share group registrations with the transaction
// coordinator fail with code, the given number of times. It applies to
// broker-side registrations (KIP-1289); for client requests use
// [Cluster.Inject].
func (c *Cluster) RefuseRegistrations(code int16, times int) {
	c.txns.mu.Lock()
	defer c.txns.mu.Unlock()
	c.txns.reject = rejection{code, times}
}
