package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/bench/report"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
)

// consumer is a txnloop that writes each record to the database, with one SQL transaction per call.
type consumer struct {
	records, concurrency     int
	hasInbox, updatesBalance bool
	isolation                sql.IsolationLevel
}

const (
	accounts = 1000
	// Only the rows on PostgreSQL have balances.
	createBalances = `CREATE TABLE balances (account integer PRIMARY KEY, bills integer NOT NULL);
		INSERT INTO balances SELECT n, 0 FROM generate_series(0, %d - 1) AS n`
)

var billsSQL = map[outbox.Dialect]struct{ create, insert string }{
	outbox.Postgres: {`CREATE TABLE bills (id text PRIMARY KEY, body bytea NOT NULL)`, `INSERT INTO bills VALUES ($1, $2)`},
	outbox.MySQL:    {`CREATE TABLE bills (id varchar(20) PRIMARY KEY, body blob NOT NULL)`, `INSERT INTO bills VALUES (?, ?)`},
	outbox.SQLite:   {`CREATE TABLE bills (id text PRIMARY KEY, body blob NOT NULL)`, `INSERT INTO bills VALUES (?, ?)`},
}

func (c consumer) handler(ctx context.Context, st *stage) (txnloop.Handler, error) {
	dialect := st.database.Dialect()
	insertBill := billsSQL[dialect].insert
	apply := func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
		_, err := tx.ExecContext(ctx, insertBill, string(r.Key), r.Value)
		if err == nil && c.updatesBalance {
			_, err = tx.ExecContext(ctx, `UPDATE balances SET bills = bills + 1 WHERE account = $1`, r.Offset%accounts)
		}
		return err
	}
	opts := &sql.TxOptions{Isolation: c.isolation}
	begin := func(ctx context.Context) (*sql.Tx, outbox.Tx, error) {
		tx, err := st.db.BeginTx(ctx, opts)
		return tx, tx, err
	}
	if c.hasInbox {
		box := inbox.New(dialect, st.name)
		return inbox.Handler(box, begin, apply), box.Migrate(ctx, st.db)
	}
	return func(ctx context.Context, _ *txnloop.Tx, records []*kgo.Record) error {
		tx, _, err := begin(ctx)
		if err != nil {
			return err
		}
		for _, r := range records {
			if err := apply(ctx, tx, r); err != nil {
				return errors.Join(err, tx.Rollback())
			}
		}
		return tx.Commit()
	}, nil
}

// trial measures from the first call until the offsets of all records are committed.
func (c consumer) trial(ctx context.Context, st *stage) (sample worker.Sample, _ error) {
	create, selectBalance := billsSQL[st.database.Dialect()].create, `0`
	if c.updatesBalance {
		create, selectBalance = create+"; "+fmt.Sprintf(createBalances, accounts), `(SELECT sum(bills) FROM balances)`
	}
	if _, err := st.db.ExecContext(ctx, create); err != nil {
		return sample, err
	}
	handle, err := c.handler(ctx, st)
	if err := errors.Join(err, st.produce(ctx, c.records)); err != nil {
		return sample, err
	}
	used, err := c.consume(ctx, st, handle)
	if err != nil {
		return sample, err
	}
	var bills, balance int
	if err := st.db.QueryRowContext(ctx, `SELECT (SELECT count(*) FROM bills), `+selectBalance).Scan(&bills, &balance); err != nil {
		return sample, err
	}
	if bills != c.records || c.updatesBalance && balance != c.records {
		return sample, fmt.Errorf("%d records have left %d bills and a balance of %d", c.records, bills, balance)
	}
	return worker.Sample{Units: c.records, Wall: used.Wall, CPU: used.CPU, Allocs: used.Allocs}, nil
}

type commitHook func(txnloop.Commit)

// OnLoopCommit implements txnloop.HookCommit.
func (h commitHook) OnLoopCommit(c txnloop.Commit) { h(c) }

func (c consumer) consume(ctx context.Context, st *stage, handle txnloop.Handler) (report.Usage, error) {
	running, stop := context.WithCancel(ctx)
	defer stop()
	measurement, finished := sync.OnceValue(report.Begin), make(chan report.Usage, 1)
	var committed atomic.Int64
	nc, err := netclient.New(kgo.SeedBrokers(st.brokers...), netclient.WithHooks(commitHook(func(commit txnloop.Commit) {
		if commit.Records > 0 && committed.Add(int64(commit.Records)) == int64(c.records) {
			finished <- measurement().Usage()
			stop()
		}
	})))
	if err != nil {
		return report.Usage{}, err
	}
	defer nc.Close()
	var opts []txnloop.Opt
	if c.concurrency > 0 {
		opts = append(opts, txnloop.Concurrency(c.concurrency))
	}
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup(st.name, []string{st.topic.Name}), func(ctx context.Context, tx *txnloop.Tx, records []*kgo.Record) error {
		measurement()
		return handle(ctx, tx, records)
	}, opts...)
	if err != nil {
		return report.Usage{}, err
	}
	stopProfile, err := startProfile(st.profile)
	if err != nil {
		return report.Usage{}, err
	}
	defer stopProfile()
	if err := errors.Join(loop.Run(running), context.Cause(ctx)); err != nil {
		return report.Usage{}, fmt.Errorf("after %d of %d records: %w", committed.Load(), c.records, err)
	}
	return <-finished, nil
}

func (st *stage) produce(ctx context.Context, count int) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(st.brokers...))
	if err != nil {
		return err
	}
	defer cl.Close()
	records := make([]*kgo.Record, count)
	for n := range records {
		records[n] = st.record(n)
	}
	return cl.ProduceSync(ctx, records...).FirstErr()
}
