package sessions

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

type store interface {
	// Save records that the batch is in txn. It fails if the batch is pending or done.
	Save(ctx context.Context, batchID string, txn txnsession.PreparedTxn) error
	// Pending returns the transactions that are saved and not finished.
	Pending(ctx context.Context) ([]txnsession.PreparedTxn, error)
	// Finish marks txn's batch as done or, if not committed, as due to be written again.
	// It does nothing if txn is no longer pending.
	Finish(ctx context.Context, txn txnsession.PreparedTxn, committed bool) error
}

func prepareBatch(ctx context.Context, pool *txnsession.Pool, db store, batchID string, batch []*kgo.Record) error {
	session, err := pool.Acquire(ctx)
	if err != nil {
		return err
	}
	defer pool.Release(session) // aborts the transaction unless it is prepared
	p, err := producer.For(session)
	if err != nil {
		return err
	}
	if err := session.Begin(ctx); err != nil {
		return err
	}
	for _, r := range batch {
		p.Produce(ctx, r, nil)
	}
	txn, err := session.Prepare(ctx) // waits until every record is written
	if err != nil {
		return err
	}
	return db.Save(ctx, batchID, txn)
}

func commitStored(ctx context.Context, nc *netclient.Client, db store) error {
	committer, err := txnsession.NewCommitter(nc)
	if err != nil {
		return err
	}
	pending, err := db.Pending(ctx)
	if err != nil {
		return err
	}
	attempt, cancel := context.WithTimeout(ctx, 30*time.Second) // Commit retries until then
	defer cancel()
	for _, r := range committer.Commit(attempt, pending) {
		switch r.Status {
		case txnsession.WasCommitted: // by this call or an earlier one
			err = errors.Join(err, db.Finish(ctx, r.Txn, true))
		case txnsession.WasAborted: // final, as after a timeout
			slog.Error("transaction aborted", "transactional_id", r.Txn.TransactionalID, "err", r.Err)
			err = errors.Join(err, db.Finish(ctx, r.Txn, false))
		case txnsession.OutcomeUnknown, txnsession.NotTried: // stays pending
			err = errors.Join(err, r.Err)
		}
	}
	return err
}

func startWriter(ctx context.Context, nc *netclient.Client, db store, name string) (*txnsession.Pool, error) {
	if err := commitStored(ctx, nc, db); err != nil {
		return nil, err
	}
	pool, err := txnsession.NewPool(nc, name, 4, txnsession.TransactionTimeout(10*time.Minute))
	if err != nil {
		return nil, err
	}
	if err := pool.Initialize(ctx); err != nil { // aborts what was never saved
		return nil, errors.Join(err, pool.Close(ctx))
	}
	return pool, nil
}

// A batchSource returns a batch that is due to be written. It waits until there is one, or ctx is done.
type batchSource func(ctx context.Context) (batchID string, batch []*kgo.Record, err error)

func runWriter(ctx context.Context, nc *netclient.Client, db store, name string, next batchSource) error {
	for {
		err := writeBatches(ctx, nc, db, name, next)
		if ctx.Err() != nil {
			return nil // a shutdown
		}
		if mayBeTakenOver(err) {
			return err
		}
		slog.Warn("restarting the writer", "err", err)
		backOff(ctx)
	}
}

func writeBatches(ctx context.Context, nc *netclient.Client, db store, name string, next batchSource) error {
	pool, err := startWriter(ctx, nc, db, name)
	if err != nil {
		return err
	}
	defer pool.Close(ctx)
	for {
		batchID, batch, err := next(ctx)
		if err != nil {
			return err
		}
		if err := prepareBatch(ctx, pool, db, batchID, batch); err != nil {
			return err
		}
	}
}

func runCommitter(ctx context.Context, nc *netclient.Client, db store) {
	for ctx.Err() == nil {
		if err := commitStored(ctx, nc, db); err != nil {
			slog.Warn("transactions are still pending", "err", err)
		}
		backOff(ctx)
	}
}
