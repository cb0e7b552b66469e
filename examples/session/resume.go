package main

import (
	"context"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// commit commits a prepared transaction from any process, without a producer or a consumer. It must
// run within the worker's transaction timeout. After that, Kafka aborts the transaction, and the
// orders are redelivered.
func commit(ctx context.Context, nc *netclient.Client, saved string) error {
	txn, err := txnsession.ParsePreparedTxn(saved)
	if err != nil {
		return err
	}
	session, err := txnsession.ResumePrepared(nc, txn)
	if err != nil {
		return err
	}
	defer session.Close(ctx)
	return session.Commit(ctx)
}
