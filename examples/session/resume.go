package main

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// prepare writes a record without committing it, and passes the transaction to save as text.
// Commit a saved transaction before you call prepare with its ID again: Initialize would abort it.
func prepare(ctx context.Context, nc *netclient.Client, id string, r *kgo.Record, save func(txn string) error) error {
	session, err := txnsession.New(nc, id)
	if err != nil {
		return err
	}
	defer session.Close(ctx) // leaves a prepared transaction open
	out, err := producer.New(session)
	if err != nil {
		return err
	}
	if err := session.Initialize(ctx); err != nil {
		return err
	}
	if err := session.Begin(ctx); err != nil {
		return err
	}
	out.Produce(ctx, r, nil)
	txn, err := session.Prepare(ctx) // waits until the record is written
	if err != nil {
		return err
	}
	return save(txn.String())
}

// commit commits a saved transaction from any process, without a producer. It must run within the
// transaction timeout, one minute by default. After that, Kafka aborts the transaction.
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
