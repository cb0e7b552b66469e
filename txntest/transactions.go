package txntest

import (
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// txnState is the state of a transactional ID in DescribeTransactions.
type txnState uint8

const (
	stateEmpty txnState = iota
	stateOngoing
	statePrepareCommit
	statePrepareAbort
	stateCompleteCommit
	stateCompleteAbort
)

func (s txnState) String() string {
	return [...]string{"Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort"}[s]
}

// identity is a producer ID and its epoch.
type identity struct {
	id    int64
	epoch int16
}

var noIdentity = identity{-1, -1}

// txnOutcome is how a transaction ended.
type txnOutcome struct {
	transactionalID string
	// producer is the identity in the transaction's records. The epoch of Kafka's
	// markers is one higher with TV2.
	producer identity
	commit   bool
}

// transaction is the proxy's state for a transactional ID and its latest transaction.
//
// It is backed by a kfake transaction, which lacks Kafka's states, share groups
// and the new owner of a prepared transaction.
type transaction struct {
	id        string
	kfakeNode int32         // the coordinator in kfake
	busy      chan struct{} // holds a token while the transaction is held

	// The remaining fields are guarded by busy.
	loaded bool
	state  txnState
	// owner is the identity that the coordinator knows, and inKfake the one that
	// kfake knows. They differ while a new owner keeps a prepared transaction.
	owner, inKfake identity
	// previous is the owner's prior identity. If the response with the new one was
	// lost, the owner can still recover by sending this one in InitProducerId.
	previous identity
	// last is the last EndTxn, which may be repeated. It is nil once another
	// transaction has begun.
	last *endTxnCall
	// pending is set while the markers are stalled.
	pending *txnOutcome
	// hasSkipped is set until the markers are written for an abort that has skipped an epoch.
	hasSkipped bool
	// poisoned is set by a TV2 request at transaction version 0.
	poisoned bool

	timeout     time.Duration             // 0: none, for two-phase commit
	session     time.Duration             // the session timeout; 0: none
	started     time.Time                 // when the last transaction began
	heartbeatAt time.Time                 // time of the last heartbeat
	serial      uint64                    // changes when a transaction begins and ends
	alarms      [2]*alarm                 // for timeout and session
	partitions  map[string]map[int32]bool // added partitions that do not exist in kfake, by topic
	stale       map[int32]bool            // nodes that still have the old coordinator cached
	timedOut    identity                  // the owner of a transaction that the coordinator has aborted
	wrote       map[written]bool
	batches     map[tp][]appended           // the last ones in the ongoing transaction
	offsets     map[groupOffset][16]byte    // the topic IDs of the pending offsets
	sentOffsets map[groupOffset]offsetValue // their values
	groups      map[string]bool             // added to the transaction

	// outdated is true in a frozen node's snapshot, which can serve responses but
	// cannot write to the log.
	outdated bool
	topics   []kmsg.DescribeTransactionsResponseTransactionStateTopic // of the snapshot
}

// endTxnCall is an EndTxn that the coordinator accepted.
type endTxnCall struct {
	who    identity
	commit bool
}

// hold waits until nobody else holds the transaction. It returns false if done is
// closed first.
func (t *transaction) hold(done <-chan struct{}) bool {
	select {
	case t.busy <- struct{}{}:
		return true
	case <-done:
		return false
	}
}

func (t *transaction) release() { <-t.busy }

func (t *transaction) preparing() bool {
	return t.state == statePrepareCommit || t.state == statePrepareAbort
}

func (t *transaction) complete() bool {
	return t.state == stateCompleteCommit || t.state == stateCompleteAbort
}

// committed reports whether the last transaction was committed, or is being committed.
func (t *transaction) committed() bool {
	return t.state == statePrepareCommit || t.state == stateCompleteCommit
}

// recovered reports whether a new owner has taken over the ongoing transaction
// with KeepPreparedTxn.
func (t *transaction) recovered() bool { return t.state == stateOngoing && t.inKfake != t.owner }

// checkOwner returns the error code for a request from who, or 0 if that is the owner.
func (t *transaction) checkOwner(who identity) int16 {
	switch {
	case t.poisoned:
		return kerr.ConcurrentTransactions.Code
	case t.owner.id < 0 || who.id != t.owner.id:
		return kerr.InvalidProducerIDMapping.Code
	case who.epoch != t.owner.epoch:
		return kerr.ProducerFenced.Code
	}
	return 0
}

// checkWork returns the error code for a request from who that adds to the
// transaction, or 0. Nothing can be added to a recovered transaction: its
// markers carry the former owner's epoch and would not cover the new owner's
// writes.
func (t *transaction) checkWork(who identity) int16 {
	code := t.checkOwner(who)
	switch {
	case code != 0:
		return code
	case t.preparing():
		return kerr.ConcurrentTransactions.Code
	case t.recovered():
		return kerr.InvalidTxnState.Code
	case t.outdated:
		return kerr.NotCoordinator.Code
	}
	return 0
}

// mayInit reports whether InitProducerId accepts an identity. While a
// transaction is ongoing, Kafka compares epochs only if KeepPreparedTxn is set.
// A former owner can therefore trigger an abort, and is fenced only afterward.
func (t *transaction) mayInit(who identity, keep bool) bool {
	switch {
	case t.state != stateOngoing:
		return who == t.owner || who == t.previous
	case keep:
		return who == t.owner
	}
	return who.id == t.owner.id
}

// timeoutMillis returns the timeout for DescribeTransactions.
func (t *transaction) timeoutMillis() int32 {
	if t.timeout == 0 {
		return math.MaxInt32
	}
	return int32(t.timeout.Milliseconds())
}

func (t *transaction) stopAlarms() {
	for i, a := range t.alarms {
		a.stop()
		t.alarms[i] = nil
	}
}
