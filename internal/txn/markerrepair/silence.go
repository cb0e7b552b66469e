package markerrepair

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

const (
	// checkLimit bounds one attempt to check what a write or a takeover waits for.
	checkLimit = 4 * time.Second
	// A broker ignores the checks once silentChecks of them have got no response, over at least silentFor.
	// That outlasts the 10 s after which kgo replaces a dead connection.
	silentChecks = 4
	silentFor    = 11 * time.Second
	// ignoredFor is how long an ID then writes unchecked. An ignored request ends in a broken connection, which
	// would cause the next check.
	ignoredFor = time.Minute
	// respondsWithin is how soon a broker must respond to count as working.
	respondsWithin = time.Second
)

// silence counts the consecutive checks that got no response from a broker that otherwise works, as behind a
// proxy that drops unknown requests.
//
// A plain time limit would not do. While the broker is down, the check times out. If the write were then let
// through, it would reach the restarted broker unchecked, just when a marker is most likely to be lost.
type silence struct {
	checks int       // how many consecutive checks got no response
	since  time.Time // when the first of them was recorded
	gaveUp time.Time // when the ID last stopped waiting for a response, or zero
}

// isIgnored reports whether the ID has given up on a broker so recently that it still skips its checks.
func (s *silence) isIgnored() bool { return !s.gaveUp.IsZero() && time.Since(s.gaveUp) < ignoredFor }

// recordCheck records whether one check got no response, and reports whether to stop waiting for one.
func (s *silence) recordCheck(wasSilent bool) (isIgnored bool) {
	if !wasSilent {
		s.checks = 0
		return false
	}
	s.checks++
	if s.checks == 1 {
		s.since = time.Now()
	}
	if s.checks < silentChecks || time.Since(s.since) < silentFor {
		return false
	}
	*s = silence{gaveUp: time.Now()}
	return true
}

// responds reports whether a broker works. It uses the ID's lane, since an ignored request blocks the lookup lane.
func (l *ledger) responds(ctx context.Context, node int32) bool {
	if node < 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, respondsWithin)
	defer cancel()
	return l.w.tc.LaneOf(l.id).Do(ctx, query.APIVersionsCall(transport.Node(node))).Err == nil
}

// leaderError returns the error of a request to a partition's leader. It wraps a retriable one in ErrLeaderMoved, since
// the next check may find the leader elsewhere.
func leaderError(res transport.Result) error {
	if res.Err != nil && res.Class.Retries() {
		return fmt.Errorf("%w: %w", transport.ErrLeaderMoved, res.Err)
	}
	return res.Err
}

// isFinal reports whether the next check would fail with the same error.
func isFinal(err error) bool {
	return !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, transport.ErrLeaderMoved)
}

// describePatiently returns the ID's state, however long its coordinator is down. It returns false if ctx is
// done, or if the coordinator does not know the ID, rejects the request or ignores it.
func (l *ledger) describePatiently(ctx context.Context, silent *silence) (txnState, bool) {
	waiting := transport.NewWaitLog(l.w.tc.Logger(), "the state of the transactional ID") // checkLimit is below transport.LongWait
	for !silent.isIgnored() {
		node, err := l.w.tc.Coordinator(ctx, transport.TxnCoordinator(l.id))
		if err != nil {
			break
		}
		bounded, cancel := context.WithTimeout(ctx, checkLimit)
		st, err := l.describeShared(bounded)
		cancel()
		if ctx.Err() != nil || isFinal(err) {
			silent.recordCheck(false)
			if err == nil {
				waiting.Over()
			}
			return st, err == nil
		}
		waiting.Failed(err, "transactional_id", l.id)
		wasSilent := !coordinator.IsKafkaErr(err) && l.responds(ctx, node)
		isIgnored := silent.recordCheck(wasSilent)
		if isIgnored {
			l.warnUnchecked(err)
		}
	}
	return txnState{}, false
}

// describeShared returns the ID's state. Concurrent calls for one coordinator share a request, which is sent after
// they all began. That prevents this sequence:
//
//  1. A pool takes over 32 IDs, or checks their markers after an outage. It sends a request for each ID on the lookup
//     lane's one connection.
//  2. The broker needs 700 ms for each, so all but five exceed checkLimit. Their retries queue behind them.
//  3. The broker responds on other connections, so it seems to ignore the checks, and the IDs continue without.
//
// A longer checkLimit would only help pools up to some size, and would delay every ID if a broker does ignore the
// request. transport.Client.DescribeBatched would not help new IDs, since it yields no errors.
//
// A call may first wait for the previous request, so step 3 remains possible if one takes more than half of checkLimit.
// A check of markers reaches that limit sooner, because it must also cover the check's other requests.
func (l *ledger) describeShared(ctx context.Context) (txnState, error) {
	call := query.DescribeTransactionCall(transport.TxnCoordinator(l.id), l.id)
	call.SharedAs = "transactions"
	call.NewShared = func(ids []string) kmsg.Request { return request.DescribeTransactions(ids...) }
	call.Code = func(resp kmsg.Response) (int16, string) {
		for _, st := range resp.(*kmsg.DescribeTransactionsResponse).TransactionStates {
			if st.TransactionalID == l.id {
				return st.ErrorCode, ""
			}
		}
		return 0, ""
	}
	return coordinator.ReadDescribed(l.w.tc.Lookup().Do(ctx, call), l.id)
}

// warnUnchecked logs that the ID continues without a check. where holds further keys and values for the log.
func (l *ledger) warnUnchecked(err error, where ...any) {
	if transport.CannotDescribe(err) {
		return // such a broker does not have the bug
	}
	l.w.tc.Logger().Log(kgo.LogLevelWarn, `cannot check for lost transaction markers, and continues without; if read_committed consumers are blocked, run "ktxn hanging"`,
		append([]any{"transactional_id", l.id, "err", err}, where...)...)
}
