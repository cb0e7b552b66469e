// Command writercommitter writes each batch of a database to Kafka exactly once. A writer prepares the transactions,
// and a committer in another process commits them.
package main

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	_ "modernc.org/sqlite"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

func runWriter(ctx context.Context, nc *netclient.Client, committer *txnsession.Committer, db store, name string) error {
	for commitSaved(ctx, committer, db) != nil { // Initialize would abort them
		if ctx.Err() != nil {
			return nil
		}
		time.Sleep(time.Second)
	}
	pool, err := txnsession.NewPool(nc, name, 4, txnsession.TransactionTimeout(10*time.Minute))
	if err != nil {
		return err
	}
	defer pool.Close(ctx)                        // leaves prepared transactions to the committer
	if err := pool.Initialize(ctx); err != nil { // aborts what a killed predecessor never saved
		return err
	}

	for ctx.Err() == nil && pool.Err() == nil {
		if err := writeBatch(ctx, pool, db, name); err != nil && ctx.Err() == nil {
			slog.Warn("retrying", "err", err)
			time.Sleep(time.Second)
		}
	}
	return pool.Err()
}

func writeBatch(ctx context.Context, pool *txnsession.Pool, db store, name string) error {
	id, records, err := db.due(ctx, name)
	if err != nil || len(records) == 0 {
		return err
	}
	txn, err := pool.Prepare(ctx, func(ctx context.Context, session *txnsession.Session) error {
		out, err := producer.For(session)
		if err != nil {
			return err
		}
		return out.ProduceSync(ctx, records...).FirstErr()
	})
	if err != nil {
		return err // nothing is prepared, and the batch stays due
	}
	for { // an unsaved transaction would block consumers until its timeout
		err := db.save(context.WithoutCancel(ctx), id, txn) // also at a shutdown
		if err == nil || ctx.Err() != nil {
			return err
		}
		slog.Warn("unable to save a transaction", "err", err)
		time.Sleep(time.Second)
	}
}

func runCommitter(ctx context.Context, committer *txnsession.Committer, db store) {
	for ctx.Err() == nil {
		_ = commitSaved(ctx, committer, db) // it logs its error
		time.Sleep(time.Second)
	}
}

func commitSaved(ctx context.Context, committer *txnsession.Committer, db store) error {
	pending, err := db.pending(ctx)
	attempt, cancel := context.WithTimeout(ctx, 30*time.Second) // Commit retries until then
	defer cancel()
	for _, r := range committer.Commit(attempt, pending) {
		switch r.Status {
		case txnsession.WasCommitted, txnsession.WasAborted:
			err = errors.Join(err, db.finish(ctx, r))
		case txnsession.OutcomeUnknown, txnsession.NotTried: // stays pending
			err = errors.Join(err, r.Err)
		}
	}
	if err != nil && ctx.Err() == nil {
		slog.Warn("transactions are still pending", "err", err)
	}
	return err
}

// store has the batches. One is due while it has no transaction, pending while it has one, and then done or due again.
type store struct{ *sql.DB }

const schema = `CREATE TABLE IF NOT EXISTS batches (
	id integer PRIMARY KEY, writer text NOT NULL, lines text NOT NULL,
	txn text UNIQUE, done boolean NOT NULL DEFAULT false);
CREATE INDEX IF NOT EXISTS due_batches ON batches (writer, id) WHERE NOT done`

// due returns a batch that the writer must write, with a record for each line. If none is due, it waits a second.
func (db store) due(ctx context.Context, writer string) (id int64, records []*kgo.Record, _ error) {
	const query = `SELECT id, lines FROM batches WHERE writer = $1 AND txn IS NULL AND NOT done ORDER BY id LIMIT 1`
	var lines string
	err := db.QueryRowContext(ctx, query, writer).Scan(&id, &lines)
	if errors.Is(err, sql.ErrNoRows) {
		time.Sleep(time.Second)
		return 0, nil, nil
	} else if err != nil {
		return 0, nil, err
	}
	for line := range strings.SplitSeq(lines, "\n") {
		records = append(records, &kgo.Record{Topic: "bills", Value: []byte(line)})
	}
	return id, records, nil
}

// save records that a batch is in txn. It does nothing unless the batch is due, so it can be repeated.
func (db store) save(ctx context.Context, id int64, txn txnsession.PreparedTxn) error {
	_, err := db.ExecContext(ctx, `UPDATE batches SET txn = $1 WHERE id = $2 AND txn IS NULL AND NOT done`, txn, id)
	return err
}

// pending returns the transactions that are saved and not finished.
func (db store) pending(ctx context.Context) (txns []txnsession.PreparedTxn, _ error) {
	rows, err := db.QueryContext(ctx, `SELECT txn FROM batches WHERE txn IS NOT NULL`)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var txn txnsession.PreparedTxn
		if err := rows.Scan(&txn); err != nil {
			return nil, err
		}
		txns = append(txns, txn)
	}
	return txns, rows.Err()
}

// finish makes the batch of an ended transaction done or due again. It does nothing if another process was first.
func (db store) finish(ctx context.Context, r txnsession.CommitResult) error {
	isCommitted := r.Status == txnsession.WasCommitted
	if !isCommitted {
		slog.Warn("a batch is due again", "err", r.Err)
	}
	_, err := db.ExecContext(ctx, `UPDATE batches SET txn = NULL, done = $1 WHERE txn = $2`, isCommitted, r.Txn)
	return err
}

func main() {
	brokers := flag.String("brokers", "localhost:9092", "the seed brokers, separated by commas")
	path := flag.String("store", "batches.db", "the SQLite file that all processes share")
	name := flag.String("name", "writer", "this writer's own name, which it keeps across restarts")
	isCommitter := flag.Bool("committer", false, "be the committer instead of a writer")
	flag.Parse()
	err := func() error {
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		db, err := sql.Open("sqlite", "file:"+*path+"?_pragma=busy_timeout(10000)&_pragma=journal_mode(WAL)")
		if err != nil {
			return err
		}
		defer db.Close()
		if _, err := db.ExecContext(ctx, schema); err != nil {
			return err
		}
		nc, err := netclient.New(kgo.SeedBrokers(strings.Split(*brokers, ",")...))
		if err != nil {
			return err
		}
		defer nc.Close()
		committer, err := txnsession.NewCommitter(nc)
		if err != nil {
			return err
		}
		if *isCommitter {
			runCommitter(ctx, committer, store{db})
			return nil
		}
		return runWriter(ctx, nc, committer, store{db}, *name)
	}()
	if err != nil && !errors.Is(err, context.Canceled) {
		slog.Error("the process has stopped", "err", err)
		os.Exit(1)
	}
}
