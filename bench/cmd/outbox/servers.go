package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"log"
	"strconv"
	"strings"
	"time"

	_ "github.com/go-sql-driver/mysql" // for dbtest and sql.Open
	_ "github.com/jackc/pgx/v5/stdlib" // for dbtest and sql.Open
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/setup"
	"github.com/ktxn/ktxn/bench/internal/topic"
	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/outbox"
)

// servers are the database and the broker that all trials share.
type servers struct {
	brokers  []string
	database dbtest.Database
	db       *sql.DB
	payload  []byte

	server *dbtest.Server
	kafka  *kafkatest.Cluster // nil with -brokers
}

func startServers(ctx context.Context, kind dbtest.Kind, cfg config) (_ *servers, err error) {
	s := &servers{brokers: strings.Split(cfg.brokers, ","), payload: setup.Payload()}
	if s.server, err = dbtest.Start(ctx, kind); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			s.close()
		}
	}()
	if s.database, err = s.server.Create(ctx); err != nil {
		return nil, err
	}
	if err := s.connect(); err != nil {
		return nil, err
	}
	if cfg.brokers == "" {
		if err := s.startKafka(ctx, cfg.replicated); err != nil {
			return nil, err
		}
	}
	return s, nil
}

func (s *servers) startKafka(ctx context.Context, replicated bool) (err error) {
	spec := setup.Kafka(1)
	if replicated {
		spec = setup.Kafka(3)
	}
	log.Println("starting Kafka", spec.Version)
	if s.kafka, err = kafkatest.Start(ctx, spec); err != nil {
		return err
	}
	s.brokers = s.kafka.Seeds()
	if replicated {
		return s.kafka.SetRoundTrip(2 * time.Millisecond)
	}
	return nil
}

func (s *servers) connect() (err error) {
	if s.db, err = sql.Open(s.database.Driver(), s.database.DSN); err == nil {
		s.db.SetMaxIdleConns(32) // concurrent handlers would reconnect all the time
	}
	return err
}

func (s *servers) box() *outbox.Box { return outbox.New(s.database.Dialect()) }

func (s *servers) close() {
	if s.db != nil {
		_ = s.db.Close()
	}
	if s.kafka != nil {
		s.kafka.Close()
	}
	s.server.Close()
}

// stage is what one trial has to itself: an empty schema, a topic and a name.
type stage struct {
	*servers
	topic   *topic.Topic
	name    string // of the relay or the group
	profile string // a file for the CPU profile of the timed part, or empty

	valueSize int // divides the payload's size
}

// value returns that of the nth record.
func (st *stage) value(n int) []byte {
	return st.payload[n*st.valueSize%len(st.payload):][:st.valueSize]
}

func (st *stage) record(n int) *kgo.Record {
	return &kgo.Record{Topic: st.topic.Name, Key: []byte(strconv.Itoa(n)), Value: st.value(n)}
}

// side takes a sample, in this process or in another.
type side interface {
	run(ctx context.Context, s *servers, profile string) (worker.Sample, error)
}

// trial is one measurement of one side. It fails unless all records have arrived.
type trial func(context.Context, *stage) (worker.Sample, error)

const trialTimeout = 5 * time.Minute

func (t trial) run(ctx context.Context, s *servers, profile string) (worker.Sample, error) {
	if _, err := s.db.ExecContext(ctx, `DROP SCHEMA public CASCADE; CREATE SCHEMA public`); err != nil {
		return worker.Sample{}, err
	}
	return t.runFor(ctx, s, profile, trialTimeout)
}

// runFor needs an empty database.
func (t trial) runFor(ctx context.Context, s *servers, profile string, timeout time.Duration) (_ worker.Sample, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	st := &stage{servers: s, name: "bench-" + rand.Text()[:8], profile: profile, valueSize: valueSize}
	if st.topic, err = topic.Create(ctx, s.brokers, partitions); err != nil {
		return worker.Sample{}, err
	}
	defer func() { err = errors.Join(err, st.topic.Delete(ctx)) }()
	return t(ctx, st)
}

func (s *servers) inTransaction(ctx context.Context, do func(*sql.Tx) error) error {
	tx, err := s.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	if err := do(tx); err != nil {
		return errors.Join(err, tx.Rollback())
	}
	return tx.Commit()
}

// await polls until a query returns true.
func (s *servers) await(ctx context.Context, query string) error {
	for {
		var holds bool
		if err := s.db.QueryRowContext(ctx, query).Scan(&holds); err != nil || holds {
			return errors.Join(err, context.Cause(ctx))
		}
		wait.Sleep(ctx, 5*time.Millisecond)
	}
}
