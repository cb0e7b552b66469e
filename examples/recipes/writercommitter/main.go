// Command writercommitter writes each batch of a database to Kafka exactly once. A writer prepares the transactions.
// A committer in another process commits them, and redoes those that Kafka has aborted.
package main

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	_ "modernc.org/sqlite"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// process is a writer, which runs writeDue, or a committer, which runs commitPending and redoAborted.
type process struct {
	name      string
	db        store
	nc        *netclient.Client
	pool      *txnsession.Pool
	committer *txnsession.Committer
}

// run repeats each job every second, in a goroutine of its own.
func (p process) run(ctx context.Context, jobs ...func(context.Context) error) error {
	defer p.pool.Close(ctx)                        // leaves prepared transactions to a committer
	_ = p.commitPending(ctx)                       // what stays pending may be aborted, and is then redone
	if err := p.pool.Initialize(ctx); err != nil { // aborts what a predecessor has left open
		return err
	}
	var running sync.WaitGroup
	for _, job := range jobs {
		running.Go(func() {
			for ; ctx.Err() == nil && p.pool.Err() == nil; time.Sleep(time.Second) {
				if err := job(ctx); err != nil && ctx.Err() == nil {
					slog.Warn("retrying", "err", err)
				}
			}
		})
	}
	running.Wait()
	return p.pool.Err()
}

func (p process) writeDue(ctx context.Context) error {
	for {
		id, records, err := p.db.due(ctx, p.name)
		if err != nil || len(records) == 0 {
			return err
		}
		txn, err := p.pool.Prepare(ctx, func(ctx context.Context, session *txnsession.Session) error {
			out, err := producer.For(session)
			if err != nil {
				return err
			}
			return out.ProduceSync(ctx, records...).FirstErr()
		})
		if err == nil {
			err = p.saveOrAbort(ctx, txn, func(ctx context.Context) (bool, error) { return p.db.save(ctx, id, txn) })
		}
		if err != nil {
			return err
		}
	}
}

func (p process) commitPending(ctx context.Context) error {
	pending, err := p.db.pending(ctx)
	attempt, cancel := context.WithTimeout(ctx, 30*time.Second) // Commit retries until then
	defer cancel()
	for _, r := range p.committer.Commit(attempt, pending) {
		switch r.Status {
		case txnsession.WasCommitted:
			err = errors.Join(err, p.db.markDone(ctx, r.Txn))
		case txnsession.WasAborted:
			slog.Warn("a saved transaction was aborted", "err", r.Err)
			err = errors.Join(err, p.db.markAborted(ctx, r.Txn))
		case txnsession.OutcomeUnknown, txnsession.NotTried: // stays pending
			err = errors.Join(err, r.Err)
		}
	}
	return err
}

func (p process) redoAborted(ctx context.Context) error {
	aborted, errs := p.db.aborted(ctx)
	for _, old := range aborted {
		txn, err := p.pool.Prepare(ctx, func(ctx context.Context, session *txnsession.Session) error {
			return producer.Redo(ctx, session, old)
		})
		if err == nil {
			err = p.saveOrAbort(ctx, txn, func(ctx context.Context) (bool, error) { return p.db.replace(ctx, old, txn) })
		}
		if err != nil { // continue with the others
			errs = errors.Join(errs, fmt.Errorf("unable to redo %s: %w", old, err))
		}
	}
	return errs
}

// saveOrAbort aborts txn only if the store rejects it. Left open, it would block consumers until its timeout.
func (p process) saveOrAbort(ctx context.Context, txn txnsession.PreparedTxn, save func(context.Context) (bool, error)) error {
	isSaved, err := save(context.WithoutCancel(ctx)) // also at a shutdown
	for err != nil && ctx.Err() == nil {
		slog.Warn("unable to save a transaction", "err", err)
		time.Sleep(time.Second)
		isSaved, err = save(context.WithoutCancel(ctx))
	}
	if isSaved || err != nil {
		return err
	}
	session, err := txnsession.ResumePrepared(p.nc, txn)
	if err != nil {
		return err
	}
	defer session.Close(ctx)
	return session.Abort(ctx)
}

// store has the batches. One is due while it has no transaction, then pending or aborted, and finally done.
type store struct{ *sql.DB }

const schema = `CREATE TABLE IF NOT EXISTS batches (
	id integer PRIMARY KEY, writer text NOT NULL, lines text NOT NULL, txn text,
	aborted boolean NOT NULL DEFAULT false, done boolean NOT NULL DEFAULT false);
CREATE INDEX IF NOT EXISTS saved_batches ON batches (id) WHERE txn IS NOT NULL;
CREATE INDEX IF NOT EXISTS due_batches ON batches (writer, id) WHERE NOT done`

// due returns a batch that the writer must write, with a record for each line. It returns no records if none is due.
func (db store) due(ctx context.Context, writer string) (id int64, records []*kgo.Record, _ error) {
	const query = `SELECT id, lines FROM batches WHERE writer = $1 AND txn IS NULL AND NOT done ORDER BY id LIMIT 1`
	var lines string
	err := db.QueryRowContext(ctx, query, writer).Scan(&id, &lines)
	if errors.Is(err, sql.ErrNoRows) {
		return 0, nil, nil
	} else if err != nil {
		return 0, nil, err
	}
	for line := range strings.SplitSeq(lines, "\n") {
		records = append(records, &kgo.Record{Topic: "bills", Value: []byte(line)})
	}
	return id, records, nil
}

// save gives a due batch its transaction, and erases its lines. It reports whether the batch has txn, so it can be repeated.
func (db store) save(ctx context.Context, id int64, txn txnsession.PreparedTxn) (bool, error) {
	return db.update(ctx, `UPDATE batches SET txn = $1, lines = '' WHERE id = $2 AND (txn IS NULL OR txn = $1) AND NOT done`, txn, id)
}

// replace gives the batch of an aborted transaction its copy. It reports whether the batch has txn, as save does.
func (db store) replace(ctx context.Context, old, txn txnsession.PreparedTxn) (bool, error) {
	return db.update(ctx, `UPDATE batches SET txn = $1, aborted = false WHERE txn = $2 OR txn = $1`, txn, old)
}

// markDone and markAborted do nothing if another committer has finished or replaced txn.
func (db store) markDone(ctx context.Context, txn txnsession.PreparedTxn) error {
	_, err := db.update(ctx, `UPDATE batches SET txn = NULL, done = true WHERE txn = $1`, txn)
	return err
}

func (db store) markAborted(ctx context.Context, txn txnsession.PreparedTxn) error {
	_, err := db.update(ctx, `UPDATE batches SET aborted = true WHERE txn = $1`, txn)
	return err
}

func (db store) pending(ctx context.Context) ([]txnsession.PreparedTxn, error) {
	return db.transactions(ctx, `SELECT txn FROM batches WHERE txn IS NOT NULL AND NOT aborted`)
}

func (db store) aborted(ctx context.Context) ([]txnsession.PreparedTxn, error) {
	return db.transactions(ctx, `SELECT txn FROM batches WHERE txn IS NOT NULL AND aborted ORDER BY id`)
}

// update reports whether the statement has matched a row.
func (db store) update(ctx context.Context, statement string, args ...any) (bool, error) {
	result, err := db.ExecContext(ctx, statement, args...)
	if err != nil {
		return false, err
	}
	n, err := result.RowsAffected()
	return n > 0, err
}

func (db store) transactions(ctx context.Context, query string) (txns []txnsession.PreparedTxn, _ error) {
	rows, err := db.QueryContext(ctx, query)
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

func main() {
	brokers := flag.String("brokers", "localhost:9092", "the seed brokers, separated by commas")
	path := flag.String("store", "batches.db", "the SQLite file that all processes share")
	name := flag.String("name", "", "this process's own name, which it keeps across restarts (required)")
	timeout := flag.Duration("timeout", 10*time.Minute, "the transaction timeout")
	isCommitter := flag.Bool("committer", false, "be a committer instead of a writer")
	flag.Parse()
	if *name == "" {
		flag.Usage()
		os.Exit(2)
	}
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
		pool, err := txnsession.NewPool(nc, *name, 4, txnsession.TransactionTimeout(*timeout))
		if err != nil {
			return err
		}
		p := process{name: *name, db: store{db}, nc: nc, pool: pool, committer: committer}
		if *isCommitter {
			return p.run(ctx, p.commitPending, p.redoAborted)
		}
		return p.run(ctx, p.writeDue)
	}()
	if err != nil && !errors.Is(err, context.Canceled) {
		slog.Error("the process has stopped", "err", err)
		os.Exit(1)
	}
}
