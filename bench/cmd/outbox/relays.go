package main

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
)

type relayKind string

const (
	ktxnRelay      relayKind = "ktxn"
	plainRelay     relayKind = "plain relay"
	watermillRelay relayKind = "watermill"
)

// applicationName identifies the connections of a process in pg_stat_activity.
func applicationName(pid int) string { return fmt.Sprint("relay ", pid) }

// open counts statements only on PostgreSQL.
func (s relaySpec) open(c *counters) (*sql.DB, error) {
	if s.Database.Kind != dbtest.Postgres {
		return sql.Open(s.Database.Driver(), s.Database.DSN)
	}
	cfg, err := pgx.ParseConfig(s.Database.DSN)
	if err != nil {
		return nil, err
	}
	cfg.Tracer, cfg.RuntimeParams["application_name"] = c, applicationName(os.Getpid())
	if s.Kind == plainRelay {
		// A plan that was cached while the table was empty would make ktxn look better than it is.
		cfg.RuntimeParams["enable_seqscan"] = "off"
	}
	return stdlib.OpenDB(*cfg), nil
}

// run relays until something fails.
func (s relaySpec) run(ctx context.Context, c *counters) error {
	db, err := s.open(c)
	if err != nil {
		return err
	}
	defer db.Close()
	opts := []kgo.Opt{kgo.SeedBrokers(s.Brokers...), kgo.WithHooks(c)}
	switch s.Kind {
	case ktxnRelay:
		return s.runKtxn(ctx, db, opts)
	case plainRelay:
		return s.runPlain(ctx, db, opts)
	case watermillRelay:
		return s.runWatermill(ctx, db)
	}
	return fmt.Errorf("unknown relay %q", s.Kind)
}

func (s relaySpec) runKtxn(ctx context.Context, db *sql.DB, clientOpts []kgo.Opt) error {
	nc, err := netclient.New(clientOpts...)
	if err != nil {
		return err
	}
	defer nc.Close()
	var opts []outbox.RelayOpt
	if s.Batch != defaultBatch {
		opts = append(opts, outbox.BatchSize(s.Batch))
	}
	relay, err := outbox.New(s.Database.Dialect()).Relay(db, nc, s.Name, opts...)
	if err != nil {
		return err
	}
	return relay.Run(ctx)
}

// runPlain delivers at least once, from the same table: select, produce, flush, delete. It has no lease.
func (s relaySpec) runPlain(ctx context.Context, db *sql.DB, opts []kgo.Opt) error {
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for {
		began := time.Now()
		ids, records, err := selectPlain(ctx, db, s.Batch)
		if err != nil {
			return err
		}
		if len(ids) > 0 {
			promises := kgo.AbortingFirstErrPromise(cl)
			for _, r := range records {
				cl.Produce(ctx, r, promises.Promise())
			}
			if err := cl.Flush(ctx); err != nil {
				return err
			}
			if err := promises.Err(); err != nil {
				return err
			}
			if _, err := db.ExecContext(ctx, `DELETE FROM outbox WHERE id = ANY($1)`, ids); err != nil {
				return err
			}
		}
		if len(ids) < s.Batch {
			wait.Sleep(ctx, pollInterval-time.Since(began))
		}
	}
}

func selectPlain(ctx context.Context, db *sql.DB, limit int) (ids []int64, records []*kgo.Record, _ error) {
	rows, err := db.QueryContext(ctx, `SELECT id, topic, key, value FROM outbox ORDER BY id LIMIT $1`, limit)
	if err != nil {
		return nil, nil, err
	}
	defer rows.Close()
	var id int64
	for rows.Next() {
		r := new(kgo.Record)
		if err := rows.Scan(&id, &r.Topic, &r.Key, &r.Value); err != nil {
			return nil, nil, err
		}
		ids, records = append(ids, id), append(records, r)
	}
	return ids, records, rows.Err()
}
