package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/topic"
	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
)

const crowdedHead = `| a healthy topic's latency beside | rows | p50, ms | ratio to the first | p99, ms | catching up, s |
|---|---|---|---|---|---|
`

// crowdKind is why other rows are in the table.
type crowdKind string

const (
	missingTopic crowdKind = "missing"
	behindFailed crowdKind = "failed"
	deadRows     crowdKind = "dead"
)

var crowdTitles = map[crowdKind]string{
	missingTopic: "rows for a missing topic",
	behindFailed: "rows behind a failed row",
	deadRows:     "dead rows under an open snapshot",
}

// crowd measures a healthy topic's latency while ever more other rows are in the table. One relay runs throughout.
type crowd struct {
	database dbtest.Kind
	kind     crowdKind
	sizes    []int
	records  int // of the healthy topic, at each size
}

func crowdedRows(scale float64) (rows []row) {
	for _, database := range []dbtest.Kind{dbtest.Postgres, dbtest.MariaDB} {
		for _, kind := range []crowdKind{missingTopic, behindFailed, deadRows} {
			// 1,500 records take ten seconds, in which the relay also counts its backlog.
			c := &crowd{database, kind, []int{0, int(100_000 * scale), int(1_000_000 * scale)}, int(1500 * scale)}
			rows = append(rows, row{name: fmt.Sprintf("%s/%s", database, kind), title: c.title(), crowd: c})
		}
	}
	return rows
}

// measureCrowds continues after a row has failed, since the rows share no database.
func measureCrowds(ctx context.Context, brokers []string, rows []row) (failed error) {
	fmt.Print(crowdedHead)
	for _, r := range rows {
		if err := r.crowd.measure(ctx, brokers); err != nil && ctx.Err() == nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", r.name, err))
		}
	}
	return errors.Join(failed, context.Cause(ctx))
}

func (c *crowd) title() string { return fmt.Sprintf("%s, %s", crowdTitles[c.kind], c.database) }

// measure prints a line of the table for each size. It starts a database server of its own, which has nothing
// to vacuum or purge from earlier rows.
func (c *crowd) measure(ctx context.Context, brokers []string) error {
	s, err := startServers(ctx, c.database, config{brokers: strings.Join(brokers, ",")})
	if err != nil {
		return err
	}
	defer s.close()
	_, err = trial(c.trial).runFor(ctx, s, "", 3*trialTimeout)
	return err
}

func (c *crowd) trial(ctx context.Context, st *stage) (none worker.Sample, err error) {
	other, err := topic.Create(ctx, st.brokers, partitions)
	if err != nil {
		return none, err
	}
	defer func() { err = errors.Join(err, other.Delete(ctx)) }()
	if err := st.box().Migrate(ctx, st.db); err != nil {
		return none, err
	}
	running, relay, err := startProcess(ctx, st.spec(ktxnRelay, defaultBatch))
	if err != nil {
		return none, err
	}
	defer relay.stop()
	return none, c.grow(running, st, other.Name)
}

func (c *crowd) grow(ctx context.Context, st *stage, otherTopic string) error {
	if _, _, err := c.latency(ctx, st); err != nil { // a cold first measurement would flatter the ratios
		return err
	}
	first, err := c.measureAt(ctx, st, 0, 0)
	if err != nil {
		return err
	}
	f := filler{st, otherTopic, "seq", "seq"}
	var snapshot *sql.Tx
	switch c.kind {
	case missingTopic:
		f.topic += "-missing"
	case behindFailed:
		err = f.failKey(ctx)
	case deadRows: // the relay sends and deletes them
		if snapshot, err = st.db.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelRepeatableRead, ReadOnly: true}); err == nil {
			defer snapshot.Rollback() //nolint:errcheck // it fails after a commit
			err = snapshot.QueryRowContext(ctx, `SELECT count(*) FROM outbox`).Scan(new(int))
		}
	}
	if err != nil {
		return err
	}
	for i, size := range c.sizes[1:] {
		if err := f.fill(ctx, c.sizes[i], size); err != nil {
			return err
		}
		if _, err := c.measureAt(ctx, st, size, first); err != nil {
			return fmt.Errorf("with %d rows: %w", size, err)
		}
	}
	if snapshot != nil {
		return snapshot.Commit() // it fails if the server has ended the snapshot early
	}
	return nil
}

// measureAt prints a line and returns its p50. first is that of the empty table.
func (c *crowd) measureAt(ctx context.Context, st *stage, size int, first time.Duration) (time.Duration, error) {
	began := time.Now()
	if err := st.sendOne(ctx); err != nil {
		return 0, err
	}
	catchUp := time.Since(began)
	if c.database == dbtest.Postgres { // or the records would pay for writing the other rows to disk
		if _, err := st.db.ExecContext(ctx, `CHECKPOINT`); err != nil {
			return 0, err
		}
	}
	if err := c.checkSize(ctx, st, size); err != nil {
		return 0, err
	}
	p50, p99, err := c.latency(ctx, st)
	if err != nil {
		return 0, err
	}
	title := ""
	if size == 0 {
		title, first, catchUp = c.title(), p50, 0
	}
	fmt.Printf("| %s | %s | %.1f | **%.2f** | %.1f | %.1f |\n", title, result.Thousands(size), p50.Seconds()*1e3, p50.Seconds()/first.Seconds(), p99.Seconds()*1e3, catchUp.Seconds())
	return p50, nil
}

func (c *crowd) latency(ctx context.Context, st *stage) (p50, p99 time.Duration, _ error) {
	if err := st.topic.AwaitMarkers(ctx); err != nil {
		return 0, 0, err
	}
	reader, err := st.topic.Reader(ctx)
	if err != nil {
		return 0, 0, err
	}
	defer reader.Close()
	return st.latency(ctx, reader, c.records)
}

// checkSize keeps the table from claiming rows that are not there, as with brokers that create missing topics.
func (c *crowd) checkSize(ctx context.Context, st *stage, size int) error {
	if c.kind == deadRows {
		return st.await(ctx, `SELECT NOT EXISTS (SELECT 1 FROM outbox)`)
	}
	var waiting int
	err := st.db.QueryRowContext(ctx, `SELECT count(*) FROM outbox WHERE failure IS NULL`).Scan(&waiting)
	if err == nil && waiting != size {
		return fmt.Errorf("%d rows are waiting instead of %d", waiting, size)
	}
	return err
}

// sendOne adds a row for the healthy topic, and waits until the relay has sent it.
func (st *stage) sendOne(ctx context.Context) error {
	var id int
	if err := st.inTransaction(ctx, func(tx *sql.Tx) error {
		return errors.Join(st.box().Add(ctx, tx, st.record(0)), tx.QueryRowContext(ctx, `SELECT max(id) FROM outbox`).Scan(&id))
	}); err != nil {
		return err
	}
	return outboxTable{st}.awaitSent(ctx, id)
}

// filler adds rows in bulk.
type filler struct {
	*stage
	topic        string
	key, keyHash string // SQL expressions, in which seq is the row's number
}

// failKey has the relay set a row aside, and gives its key to all later rows.
func (f *filler) failKey(ctx context.Context) error {
	f.key = "0"
	tooLarge := &kgo.Record{Topic: f.topic, Key: []byte(f.key), Value: make([]byte, 2<<20)}
	if err := f.inTransaction(ctx, func(tx *sql.Tx) error { return f.box().Add(ctx, tx, tooLarge) }); err != nil {
		return err
	}
	const failed = `SELECT key_hash FROM outbox WHERE failure IS NOT NULL`
	if err := f.await(ctx, `SELECT EXISTS (`+failed+`)`); err != nil {
		return err
	}
	return f.db.QueryRowContext(ctx, failed).Scan(&f.keyHash)
}

// rowsPerInsert leaves no unused IDs on MariaDB, which reserves 1, 2, 4 and so on for an INSERT ... SELECT.
// The last INSERT of a fill leaves some hundreds, as a rollback of that many rows would.
const rowsPerInsert = 1<<13 - 1

func (f *filler) fill(ctx context.Context, from, to int) error {
	insert := `INSERT INTO outbox (nonce, key_hash, topic, key, value, partition)
		SELECT seq, %s, '%s', %s::text::bytea, repeat('x', %d)::bytea, 0 FROM generate_series(%d, %d) AS seq`
	if f.database.Kind == dbtest.MariaDB {
		insert = "INSERT INTO outbox (nonce, key_hash, topic, `key`, value, `partition`) SELECT seq, %s, '%s', %s, repeat('x', %d), 0 FROM seq_%d_to_%d"
	}
	for ; from < to; from += rowsPerInsert {
		if _, err := f.db.ExecContext(ctx, fmt.Sprintf(insert, f.keyHash, f.topic, f.key, valueSize, from+1, min(from+rowsPerInsert, to))); err != nil {
			return err
		}
	}
	return nil
}
