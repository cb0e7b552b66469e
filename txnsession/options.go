package txnsession

import (
	"errors"
	"fmt"
	"math"
	"time"
)

// Opt is an option for New, Resume and ResumePrepared. If two options set the
// same thing, the last one wins.
type Opt interface{ sessionOpt() }

type sessionOpt struct{ set func(*config) }

func (sessionOpt) sessionOpt() {}

// config holds a session's options.
type config struct {
	txnTimeout       time.Duration // how long a transaction may stay open; see TransactionTimeout
	txnTimeoutSet    bool          // txnTimeout is the application's choice, not the default
	sessionTimeout   time.Duration // how long the coordinator waits for a heartbeat; see TransactionSessionTimeout
	requireHeartbeat bool          // Initialize fails if the cluster has no TxnHeartbeat
	twoPhase         bool          // transactions have no time limit (KIP-939); see TwoPhaseCommit
	resumePreTV2     bool          // a session resumed from only an identity may end its transaction before TV2; see AllowResumeOldRules
	ownConnection    bool          // the session does not share its coordinator connections
	hasExactTimeout  bool          // InitProducerId carries no tag: the marker repair has its own use for the timeout
	ofLoop           bool          // the session is one of txnloop's, and alternates with another; see inside.UseForLoop
	isManaged        bool          // a loop or sink repeats the work of a failed transaction; see inside.SetManaged
}

// TransactionTimeout sets how long a transaction may stay open before the
// coordinator aborts it (transaction.timeout.ms). The default is one minute,
// and the broker's transaction.max.timeout.ms is the limit. It cannot be
// combined with [TwoPhaseCommit], which has no time limit.
//
// Without this option, a share consumer's claim log lowers the timeout to the group's
// lock duration, from the session's second transaction on.
//
// The coordinator gets a timeout that is up to 100 ms and 5% shorter. By that
// difference, the session tells its own requests from those of a successor.
func TransactionTimeout(d time.Duration) Opt {
	return sessionOpt{func(c *config) {
		c.txnTimeout = d
		c.txnTimeoutSet = true
	}}
}

// TransactionSessionTimeout sets how long the coordinator waits for a heartbeat
// before it aborts an open transaction (KIP-1309). No Kafka release supports heartbeats,
// so there only [TransactionTimeout] ends the transaction of a process that has crashed.
//
// The default is 0: no heartbeats. While a transaction is open or prepared, the session
// sends three heartbeats in each timeout, whatever the application does. TransactionTimeout
// still applies. If no heartbeat succeeds for the whole timeout, a session with
// an open transaction moves to StateAbortableError, since the coordinator aborts
// the transaction too; [HookHeartbeatMiss] is called before that. A prepared one
// stays prepared, and its Commit or Abort detects any failure.
//
// If the cluster has no TxnHeartbeat, the session logs that once and continues,
// unless [RequireHeartbeat] is set. A resumed session sends no heartbeats
// automatically: see [Session.Heartbeat]. This option cannot be combined with
// [TwoPhaseCommit]: the coordinator cannot see that a transaction is prepared,
// and would abort it.
func TransactionSessionTimeout(d time.Duration) Opt {
	return sessionOpt{func(c *config) { c.sessionTimeout = d }}
}

// RequireHeartbeat makes Initialize fail with [ErrHeartbeatUnsupported] if the
// cluster has no TxnHeartbeat, instead of continuing without heartbeats. It does not
// need [TransactionSessionTimeout]: you may call [Session.Heartbeat] yourself.
func RequireHeartbeat() Opt {
	return sessionOpt{func(c *config) { c.requireHeartbeat = true }}
}

// TwoPhaseCommit enables transactions without a time limit, for use with Prepare
// (KIP-939). Brokers have them only as an experimental feature. [Session.Prepare] works
// without this option, provided that you commit within the [TransactionTimeout].
//
// If the cluster does not support them, Initialize fails with
// [ErrTwoPhaseCommitUnsupported] before it sends anything that could abort a transaction.
// If only the brokers' transaction.two.phase.commit.enable is off, the error is
// TRANSACTIONAL_ID_AUTHORIZATION_FAILED, and Initialize has aborted nothing either. The
// option cannot be combined with TransactionTimeout or [TransactionSessionTimeout].
func TwoPhaseCommit() Opt {
	return sessionOpt{func(c *config) { c.twoPhase = true }}
}

// AllowResumeOldRules lets a session that was resumed from only a transactional ID,
// producer ID and epoch end its transaction under transaction version 0 or 1. There the
// epoch stays the same from one transaction to the next, so a later transaction of the
// same producer could be ended instead. A session resumed from a [PreparedTxn] that has
// StartMillis does not need this option, because it checks first.
func AllowResumeOldRules() Opt {
	return sessionOpt{func(c *config) { c.resumePreTV2 = true }}
}

// OwnConnection gives the session its own coordinator connections instead of the
// netclient's shared ones, so that slow responses to other sessions do not delay it.
// This costs one connection per coordinator and a few goroutines.
func OwnConnection() Opt {
	return sessionOpt{func(c *config) { c.ownConnection = true }}
}

var errNilOption = errors.New("an option is nil")

// maxTimeout is the longest timeout that a request can carry.
const maxTimeout = time.Duration(math.MaxInt32) * time.Millisecond

// newConfig applies opts to the defaults, and checks the result.
func newConfig(opts []Opt) (config, error) {
	c := config{txnTimeout: time.Minute}
	for _, o := range opts {
		so, ok := o.(sessionOpt)
		if !ok {
			return c, errNilOption
		}
		so.set(&c)
	}
	switch {
	case c.twoPhase && c.sessionTimeout != 0:
		return c, errors.New("TwoPhaseCommit and TransactionSessionTimeout cannot be combined: the coordinator cannot see that a transaction is prepared, and would abort it when the heartbeats stop")
	case c.twoPhase && c.txnTimeoutSet:
		return c, errors.New("TwoPhaseCommit and TransactionTimeout cannot be combined: a two-phase transaction has no time limit")
	}
	for _, t := range []struct {
		name string
		d    time.Duration
	}{{"TransactionTimeout", c.txnTimeout}, {"TransactionSessionTimeout", c.sessionTimeout}} {
		isInRange := time.Millisecond <= t.d && t.d <= maxTimeout
		if t.d != 0 && !isInRange {
			return c, fmt.Errorf("%s is %v; it must be between 1ms and %v", t.name, t.d, maxTimeout)
		}
	}
	if c.txnTimeout == 0 {
		return c, errors.New("TransactionTimeout is 0; it must be at least 1ms")
	}
	return c, nil
}
