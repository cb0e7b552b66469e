package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// table is where a relay finds its rows.
type table interface {
	create(ctx context.Context) error
	// fill commits rows whose keys count from 0.
	fill(ctx context.Context, rows int) error
	// awaitSent returns once the relay has stored that it is done with the rows up to an ID.
	awaitSent(ctx context.Context, last int) error
}

type outboxTable struct{ *stage }

func (t outboxTable) create(ctx context.Context) error {
	return t.box().Migrate(ctx, t.db)
}

// fill writes what Add would, several times faster.
func (t outboxTable) fill(ctx context.Context, rows int) error {
	_, err := t.db.ExecContext(ctx, `INSERT INTO outbox (nonce, key_hash, topic, key, value, partition)
		SELECT hashint8extended(n, 1), hashint8extended(n, 2), $1, n::text::bytea, substr($2::bytea, (n * $3::int % length($2::bytea))::int + 1, $3::int), 0
		FROM generate_series(0, $4::bigint - 1) AS n`, t.topic.Name, t.payload, t.valueSize, rows)
	return err
}

func (t outboxTable) awaitSent(ctx context.Context, last int) error {
	return t.await(ctx, fmt.Sprintf(`SELECT NOT EXISTS (SELECT 1 FROM outbox WHERE id = %d)`, last))
}

func (st *stage) table(kind relayKind) table {
	if kind == watermillRelay {
		return watermillTable{st}
	}
	return outboxTable{st}
}

func (st *stage) spec(kind relayKind, batch int) relaySpec {
	if kind == plainRelay && batch == defaultBatch {
		batch = usualBatch
	}
	return relaySpec{Kind: kind, Batch: batch, Name: st.name, Database: st.database, Brokers: st.brokers}
}

// firstRows reach every partition.
const firstRows = 60

// withRelay calls do once a relay has sent its first rows, so that no trial includes connecting or recovery.
func (st *stage) withRelay(ctx context.Context, kind relayKind, batch int, do func(context.Context, *process) error) error {
	t := st.table(kind)
	if err := t.create(ctx); err != nil {
		return err
	}
	if err := t.fill(ctx, firstRows); err != nil {
		return err
	}
	ctx, relay, err := startProcess(ctx, st.spec(kind, batch))
	if err != nil {
		return err
	}
	defer relay.stop()
	if err := t.awaitSent(ctx, firstRows); err != nil {
		return err
	}
	if err := st.topic.AwaitMarkers(ctx); err != nil {
		return err
	}
	return do(ctx, relay)
}

// drain measures from when a running relay can see a backlog until it has stored that all is sent.
func drain(kind relayKind, batch, rows int) trial {
	return func(ctx context.Context, st *stage) (sample worker.Sample, err error) {
		err = st.withRelay(ctx, kind, batch, func(ctx context.Context, relay *process) error {
			reader, err := st.topic.Reader(ctx) // it fetches once, and then waits for read
			if err != nil {
				return err
			}
			defer reader.Close()
			// A running relay would scan the uncommitted rows at each poll, and begin during the checkpoint. Without
			// that, the trial would pay for writing the backlog to disk.
			if err := errors.Join(relay.begin(st.profile), relay.Signal(syscall.SIGSTOP), st.table(kind).fill(ctx, rows)); err != nil {
				return err
			}
			if _, err := st.db.ExecContext(ctx, `CHECKPOINT`); err != nil {
				return err
			}
			began := time.Now()
			if err := errors.Join(relay.Signal(syscall.SIGCONT), st.table(kind).awaitSent(ctx, firstRows+rows)); err != nil {
				return err
			}
			took := time.Since(began)
			used, err := relay.end()
			if err != nil {
				return err
			}
			sample = worker.Sample{Units: rows, Wall: took, CPU: used.CPU, Allocs: used.Allocs, Memory: used.PeakRSS}
			_, err = st.read(ctx, reader, rows)
			return err
		})
		return sample, err
	}
}

// withValues gives a trial's records values of another size.
func (t trial) withValues(size int) trial {
	return func(ctx context.Context, st *stage) (worker.Sample, error) {
		st.valueSize = size
		return t(ctx, st)
	}
}

// read returns when each of the records with the keys from 0 to count-1 arrived. It fails at a duplicate or
// a wrong value, or if nothing arrives for a long time.
func (st *stage) read(ctx context.Context, reader *kgo.Client, count int) ([]time.Time, error) {
	arrivals := make([]time.Time, count)
	for found := 0; found < count; {
		bounded, cancel := context.WithTimeout(ctx, 30*time.Second)
		fetches := reader.PollFetches(bounded)
		now := time.Now()
		cancel()
		if err := fetches.Err(); err != nil {
			return nil, fmt.Errorf("read %d of %d records: %w", found, count, errors.Join(err, context.Cause(ctx)))
		}
		for r := range fetches.RecordsAll() {
			switch n, err := strconv.Atoi(string(r.Key)); {
			case err != nil || n < 0 || n >= count || !bytes.Equal(r.Value, st.value(n)):
				return nil, fmt.Errorf("the record with the key %q was not written like this", r.Key)
			case !arrivals[n].IsZero():
				return nil, fmt.Errorf("record %d has arrived twice", n)
			default:
				arrivals[n] = now
				found++
			}
		}
	}
	return arrivals, nil
}
