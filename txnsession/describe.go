package txnsession

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

// txnState is the coordinator's state for a transactional ID.
type txnState = kmsg.DescribeTransactionsResponseTransactionState

// describe queries the coordinator for the state of the transactional ID. It is
// read-only, so a fenced session may call it too.
//
// The response may be stale. Use describeConfirmed for any conclusion about the
// outcome or the owner.
func (s *Session) describe(ctx context.Context) (txnState, error) {
	lane := s.lane
	select {
	case <-s.closed:
		lane = s.tc.LaneOf(s.id) // a dedicated lane is closed by now, but Outcome is still legal
	default:
	}
	return describe(ctx, lane, s.id)
}

func describe(ctx context.Context, lane *transport.Lane, id string) (txnState, error) {
	return readDescribed(lane.Do(ctx, describeCall(transport.TxnCoordinator(id), id)), id)
}

// describeConfirmed first confirms the coordinator with other brokers, so the response is at
// least as recent as the call. Otherwise a coordinator that was frozen, replaced and
// resumed could describe the previous transaction.
func describeConfirmed(ctx context.Context, tc *transport.Client, id string) (txnState, error) {
	return readDescribed(tc.Lookup().Do(ctx, describeCall(transport.ConfirmedTxnCoordinator(id), id)), id)
}

func describeCall(to transport.Target, id string) transport.Call {
	return transport.Call{
		Target: to,
		New: func() kmsg.Request {
			req := kmsg.NewPtrDescribeTransactionsRequest()
			req.TransactionalIDs = []string{id}
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			for _, t := range r.(*kmsg.DescribeTransactionsResponse).TransactionStates {
				return t.ErrorCode, ""
			}
			return 0, ""
		},
	}
}

func readDescribed(res transport.Result, id string) (txnState, error) {
	if res.Err != nil {
		return txnState{}, res.Err
	}
	for _, t := range res.Resp.(*kmsg.DescribeTransactionsResponse).TransactionStates {
		if t.TransactionalID == id {
			return t, nil
		}
	}
	return txnState{}, errNoState
}
