package query

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// ShareGroupOffsetsCall returns a call for the start offsets of all partitions of a share group. If it
// succeeds, the response has that group.
func ShareGroupOffsetsCall(group string) transport.Call {
	return transport.Call{
		Target: transport.GroupCoordinator(group),
		New:    func() kmsg.Request { return request.DescribeShareGroupOffsets(group) },
		Code: func(r kmsg.Response) (int16, string) {
			for _, g := range r.(*kmsg.DescribeShareGroupOffsetsResponse).Groups {
				return g.ErrorCode, transport.Text(g.ErrorMessage)
			}
			return kerr.UnknownServerError.Code, ""
		},
	}
}

// DescribeTransactionCall returns a call for the state of one transactional ID. It fails with the ID's
// error code, but succeeds if the response omits the ID.
func DescribeTransactionCall(to transport.Target, id string) transport.Call {
	return transport.Call{
		Target: to,
		New:    func() kmsg.Request { return request.DescribeTransactions(id) },
		Code: func(r kmsg.Response) (int16, string) {
			for _, t := range r.(*kmsg.DescribeTransactionsResponse).TransactionStates {
				return t.ErrorCode, ""
			}
			return 0, ""
		},
	}
}

// APIVersionsCall returns a call for a broker's versions, which bypasses the client's cache.
func APIVersionsCall(to transport.Target) transport.Call {
	return transport.Call{
		Target:     to,
		MaxVersion: 2, // later versions need the client's name
		New:        func() kmsg.Request { return request.APIVersions() },
	}
}

// ShareGroupMembersCall returns a call for the members of a share group. It fails with GROUP_ID_NOT_FOUND if no
// share group has the name.
func ShareGroupMembersCall(group string) transport.Call {
	return transport.Call{
		Target: transport.GroupCoordinator(group),
		New:    func() kmsg.Request { return request.ShareGroupDescribe(group) },
		Code: func(r kmsg.Response) (int16, string) {
			for _, g := range r.(*kmsg.ShareGroupDescribeResponse).Groups {
				return g.ErrorCode, ""
			}
			return kerr.UnknownServerError.Code, ""
		},
	}
}
