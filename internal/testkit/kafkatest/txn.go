package kafkatest

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/readback"
)

// Txn is a coordinator's description of a transactional ID.
type Txn struct {
	TransactionalID string
	State           string // "Ongoing", "PrepareCommit", "CompleteCommit", ..., "Empty"
	ProducerID      int64
	Epoch           int16
	Topics          map[string][]int32 // partitions in the transaction
}

// ending reports whether the coordinator still writes the markers.
func (t Txn) ending() bool { return t.State == "PrepareCommit" || t.State == "PrepareAbort" }

// DescribeTxn sends DescribeTransactions for a transactional ID, and waits while the
// coordinator moves or loads. For an unknown ID the error is
// kerr.TransactionalIDNotFound.
func DescribeTxn(ctx context.Context, c *Cluster, transactionalID string) (Txn, error) {
	if !c.spec.Has(DescribeTransactions) {
		return loggedTxn(ctx, c, transactionalID)
	}
	var txn Txn
	var unknown error
	err := poll(ctx, transactionalID+" is described", func(ctx context.Context) error {
		node, err := c.findCoordinator(ctx, 1, transactionalID)
		if err != nil {
			return err
		}
		err = c.onNode(ctx, node, func(ctx context.Context, p peer) error {
			txn, err = p.describeTxn(ctx, transactionalID)
			return err
		})
		if errors.Is(err, kerr.TransactionalIDNotFound) || errors.Is(err, kerr.TransactionalIDAuthorizationFailed) {
			unknown, err = fmt.Errorf("kafkatest: describe %s: %w", transactionalID, err), nil
		}
		return err
	})
	return txn, errors.Join(unknown, err)
}

// loggedTxn is DescribeTxn before Kafka 3.0.
func loggedTxn(ctx context.Context, c *Cluster, id string) (Txn, error) {
	txns, err := readback.LoggedTxns(ctx, c.Opts())
	if err != nil {
		return Txn{}, err
	}
	s, ok := txns[id]
	if !ok {
		return Txn{}, fmt.Errorf("kafkatest: describe %s: %w", id, kerr.TransactionalIDNotFound)
	}
	t := Txn{TransactionalID: id, State: s.State.String(), ProducerID: s.ProducerID, Epoch: s.ProducerEpoch, Topics: map[string][]int32{}}
	for _, topic := range s.Topics {
		t.Topics[topic.Topic] = topic.Partitions
	}
	return t, nil
}

// AwaitTxn waits until the coordinator has written the markers of a commit or an abort,
// and returns what DescribeTxn does.
func AwaitTxn(ctx context.Context, c *Cluster, transactionalID string) (Txn, error) {
	var txn Txn
	var failed error
	err := poll(ctx, transactionalID+" has its markers", func(ctx context.Context) error {
		if txn, failed = DescribeTxn(ctx, c, transactionalID); failed == nil && txn.ending() {
			return errors.New(txn.State)
		}
		return nil
	})
	return txn, errors.Join(failed, err)
}

// describeTxn sends the request to this node, which must be the coordinator.
func (p peer) describeTxn(ctx context.Context, id string) (Txn, error) {
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{id}
	resp, err := req.RequestWith(ctx, p)
	if err != nil {
		return Txn{}, err
	}
	s, err := sole(resp.TransactionStates)
	if err != nil {
		return Txn{}, err
	}
	if err := kerr.ErrorForCode(s.ErrorCode); err != nil {
		return Txn{}, err
	}
	t := Txn{
		TransactionalID: id, State: s.State, ProducerID: s.ProducerID, Epoch: s.ProducerEpoch,
		Topics: map[string][]int32{},
	}
	for _, topic := range s.Topics {
		t.Topics[topic.Topic] = topic.Partitions
	}
	return t, nil
}
