package readback

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const transactionLog = "__transaction_state"

// HasListTransactions reports whether the cluster has DescribeTransactions and ListTransactions, as
// Kafka does from 3.0 on.
func HasListTransactions(ctx context.Context, cl *kgo.Client) (bool, error) {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = "readback", "1"
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return false, err
	}
	for _, key := range resp.ApiKeys {
		if key.ApiKey == int16(kmsg.ListTransactions) {
			return true, nil
		}
	}
	return false, nil
}

// LoggedTxns returns the state of each transactional ID according to the coordinators' log. It
// stands in for DescribeTransactions before Kafka 3.0. It reads the whole log, so it suits only a
// test's cluster.
func LoggedTxns(ctx context.Context, opts []kgo.Opt) (txns map[string]kmsg.TxnMetadataValue, err error) {
	err = retry(ctx, opts, transactionLog, func(ctx context.Context, r *reader) error {
		txns, err = r.loggedTxns(ctx)
		return err
	})
	return txns, err
}

func (r *reader) loggedTxns(ctx context.Context) (map[string]kmsg.TxnMetadataValue, error) {
	log := &reader{cl: r.cl, adm: r.adm, topic: transactionLog}
	records, err := log.read(ctx, kgo.ReadUncommitted(), r.adm.ListEndOffsets)
	if err != nil {
		return nil, err
	}
	txns := make(map[string]kmsg.TxnMetadataValue)
	for _, record := range records {
		var key kmsg.TxnMetadataKey
		var value kmsg.TxnMetadataValue
		if err := key.ReadFrom(record.Key); err != nil {
			return nil, err
		}
		if record.Value == nil {
			delete(txns, key.TransactionalID)
			continue
		}
		if err := value.ReadFrom(record.Value); err != nil {
			return nil, err
		}
		txns[key.TransactionalID] = value
	}
	return txns, nil
}

// markersLogged is markersWritten before Kafka 3.0.
func (r *reader) markersLogged(ctx context.Context) error {
	if err := r.noneOpen(ctx); !errors.Is(err, errOpen) {
		return err
	}
	txns, err := r.loggedTxns(ctx)
	if errors.Is(err, kerr.UnknownTopicOrPartition) {
		return nil // kfake has no such log, and writes markers before it responds
	}
	for id, txn := range txns {
		if txn.State != kmsg.TransactionStatePrepareCommit && txn.State != kmsg.TransactionStatePrepareAbort {
			continue
		}
		for _, t := range txn.Topics {
			if t.Topic == r.topic {
				return fmt.Errorf("transaction %s is %s", id, txn.State)
			}
		}
	}
	return err
}
