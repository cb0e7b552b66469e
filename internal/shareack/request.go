// Package shareack acknowledges records of a share group in a transaction (KIP-1289,
// KIP-1310). txnsession.AddShareAcks and the share consumer stand on it.
package shareack

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/internal/wire"
)

// Ack acknowledges a range of offsets, First and Last included.
type Ack struct {
	TopicID     [16]byte
	Partition   int32
	First, Last int64
	Status      kgo.AckStatus
}

// Request is what one call wants to acknowledge.
type Request struct {
	Group, MemberID string
	MemberEpoch     int32
	Acks            []Ack
	Topics          map[[16]byte]string // their names, as far as the caller knows them

	// NewerEpoch waits for another member epoch than one that a leader calls stale. It
	// returns the same if there is none. nil: nobody can tell.
	NewerEpoch func(ctx context.Context, stale int32) int32
}

// Txn is the transaction that acknowledgements join.
type Txn struct {
	TransactionalID string
	ProducerID      int64
	ProducerEpoch   int16
	Client          *transport.Client
	Lane            *transport.Lane // the session's
}

// Work is a Request on its way into a transaction. The session runs Begin, then Send.
type Work struct {
	*Request
	// Capability is what every broker must support; see transport.Client.Supports.
	Capability string
	// Begin notes that the records belong to the transaction. An error refuses them: the
	// transaction goes on without them.
	Begin func() error
	// Undo takes Begin back: the transaction was failed, aborted or closed meanwhile.
	Undo func()
	// Send tells the brokers.
	Send func(ctx context.Context, t Txn) transport.Result
	// Claims, if set, stands for Capability and Send: no broker is told.
	Claims *Claims
}

// Claims has acknowledgements written to a claim log, as part of the transaction.
type Claims struct {
	// Writer is a txnsession.Participant that writes them when everything else that is part of
	// the transaction is known.
	Writer any
	// Lock is how long other members wait at most for the records of a member that has died.
	Lock time.Duration
	// Rejected is the cause if the session's transactions do not go with a claim log.
	Rejected error
}

// Same reports whether r repeats o, a request that was interrupted.
func (r *Request) Same(o *Request) bool {
	return r.Group == o.Group && r.MemberID == o.MemberID && slices.Equal(r.Acks, o.Acks)
}

// Validate says why no broker could take the request.
func (r *Request) Validate() error {
	switch {
	case r.Group == "":
		return errors.New("the share group's name is empty")
	case r.MemberID == "":
		return errors.New("the member id is empty: the consumer has not joined its share group")
	}
	for _, a := range r.Acks {
		if a.Status != kgo.AckAccept && a.Status != kgo.AckReject {
			return fmt.Errorf("%v is not allowed in a transaction, only accept and reject: %w", a.Status, kerr.InvalidRecordState)
		}
		if a.First < 0 || a.Last < a.First || a.Partition < 0 {
			return fmt.Errorf("offsets %d to %d of partition %d are not a valid range", a.First, a.Last, a.Partition)
		}
	}
	return nil
}

// Register tells the coordinator of the request, if the cluster has AddShareAcksToTxn
// (KIP-1310). Otherwise the leaders tell it when they are asked.
func (r *Request) Register(ctx context.Context, t Txn) transport.Result {
	key := t.Client.DraftKey("AddShareAcksToTxn")
	if key < 0 {
		return transport.Result{}
	}
	return t.Lane.Do(ctx, transport.Call{
		Target: transport.TxnCoordinator(t.TransactionalID),
		New: func() kmsg.Request {
			req := wire.NewAddShareAcksToTxnRequest()
			req.ApiKey = key
			req.TransactionalID, req.GroupID = t.TransactionalID, r.Group
			req.ProducerID, req.ProducerEpoch = t.ProducerID, t.ProducerEpoch
			at := make(map[[16]byte]int)
			for _, a := range r.Acks {
				i, ok := at[a.TopicID]
				if !ok {
					i = len(req.Topics)
					at[a.TopicID] = i
					req.Topics = append(req.Topics, wire.AddShareAcksToTxnRequestTopic{TopicID: a.TopicID})
				}
				if !slices.Contains(req.Topics[i].Partitions, a.Partition) {
					req.Topics[i].Partitions = append(req.Topics[i].Partitions, a.Partition)
				}
			}
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			resp := r.(*wire.AddShareAcksToTxnResponse)
			return resp.ErrorCode, deref(resp.ErrorMessage)
		},
	})
}

func deref(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

// ErrClaimsNeedTV2 is why a claim log is refused under the old rules.
var ErrClaimsNeedTV2 = errors.New("the cluster's transactions have transaction.version below 2, under which a late copy of a commit would commit the next transaction: raise it with kafka-features.sh upgrade --feature transaction.version=2")
