package sessions

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// dirStore keeps each transaction in a file of an existing directory.
type dirStore string

func (d dirStore) path(txn txnsession.PreparedTxn) string {
	return filepath.Join(string(d), fmt.Sprintf("%x.txn", sha256.Sum256([]byte(txn.String()))))
}

func (d dirStore) Save(_ context.Context, _ string, txn txnsession.PreparedTxn) error {
	f, err := os.Create(d.path(txn) + ".tmp") // so that Pending never reads half a text
	if err != nil {
		return err
	}
	_, err = f.WriteString(txn.String())
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), d.path(txn)); err != nil {
		return err
	}
	dir, err := os.Open(string(d))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func (d dirStore) Pending(context.Context) (pending []txnsession.PreparedTxn, _ error) {
	files, err := os.ReadDir(string(d))
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		if filepath.Ext(file.Name()) != ".txn" {
			continue
		}
		text, err := os.ReadFile(filepath.Join(string(d), file.Name()))
		if errors.Is(err, fs.ErrNotExist) { // another process has finished it
			continue
		} else if err != nil {
			return nil, err
		}
		txn, err := txnsession.ParsePreparedTxn(string(text))
		if err != nil {
			return nil, err
		}
		pending = append(pending, txn)
	}
	return pending, nil
}

func (d dirStore) Finish(_ context.Context, txn txnsession.PreparedTxn, _ bool) error {
	if err := os.Remove(d.path(txn)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func prepareOrders(ctx context.Context, pool *txnsession.Pool, consumer *shareconsumer.Consumer, db store, orders []*shareconsumer.Record) error {
	session, err := pool.Acquire(ctx)
	if err != nil {
		return err
	}
	defer pool.Release(session) // aborts the transaction unless it is prepared
	bills, err := producer.For(session)
	if err != nil {
		return err
	}
	if err := session.Begin(ctx); err != nil {
		return err
	}
	if err := consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(orders...)...); err != nil {
		return err
	}
	for _, order := range orders {
		bills.Produce(ctx, &kgo.Record{Topic: "bills", Key: order.Key, Value: order.Value}, nil)
	}
	txn, err := session.Prepare(ctx)
	if txnsession.IsAbortable(err) { // as with ErrDuplicate; Poll returns the orders that are left
		slog.Warn("prepare failed", "err", err)
		backOff(ctx)
		return nil
	}
	if err != nil {
		return err
	}
	for ctx.Err() == nil { // a restart would release the orders, and Kafka drops them after five deliveries
		err := db.Save(ctx, "", txn)
		if err == nil {
			return nil
		}
		slog.Warn("unable to save a transaction", "err", err)
		backOff(ctx)
	}
	return ctx.Err()
}

func handOffOrders(ctx context.Context, nc *netclient.Client, db store, name string) error {
	if err := setUpGroup(ctx, nc, "shared-billing"); err != nil {
		return err
	}
	consumer, err := shareconsumer.New(nc, "shared-billing", shareconsumer.Topics("orders"),
		shareconsumer.ClaimLog("ktxn-claims"), shareconsumer.AutoRenew())
	if err != nil {
		return err
	}
	defer consumer.Close(ctx)
	pool, err := startWriter(ctx, nc, db, name) // commits what a predecessor has saved, and sets the timeout
	if err != nil {
		return err
	}
	defer pool.Close(ctx) // leaves prepared transactions to the committer

	for {
		batch, err := consumer.Poll(ctx, 100)
		if needsOperator(err) || ctx.Err() != nil {
			return errors.Join(err, ctx.Err())
		}
		if err != nil || len(batch.Errs) > 0 { // the consumer retries, and the batch may still have records
			slog.Warn("poll failed", "err", err, "partitions", batch.Errs)
			backOff(ctx)
		}
		if len(batch.Records) == 0 {
			continue
		}
		if err := prepareOrders(ctx, pool, consumer, db, batch.Records); err != nil {
			return err
		}
	}
}

func runHandOff(ctx context.Context, nc *netclient.Client, db store, name string) error {
	for {
		err := handOffOrders(ctx, nc, db, name)
		if ctx.Err() != nil {
			return nil // a shutdown
		}
		if needsOperator(err) {
			return err
		}
		slog.Warn("restarting the worker", "err", err)
		backOff(ctx)
	}
}

func setUpGroup(ctx context.Context, nc *netclient.Client, group string) error {
	if err := shareconsumer.CreateClaimLog(ctx, nc, "ktxn-claims", nil); err != nil {
		return err
	}
	return shareconsumer.SetGroupConfig(ctx, nc, group, map[string]string{
		"share.auto.offset.reset": "earliest",       // Kafka's default skips what the topics have
		"share.isolation.level":   "read_committed", // and delivers aborted records
	})
}
