package relaytest_test

import (
	"database/sql"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

// shop is a service with an outbox and a cluster. It remembers what it has added, to compare that with Kafka.
type shop struct {
	*testing.T

	database  dbtest.Database
	db        *sql.DB // without faults
	box       *outbox.Box
	table     sqltext.Table
	tableName string

	cluster     *txntest.Cluster // nil on a real Kafka
	clientOpts  []kgo.Opt
	netOpts     []faultnet.Option
	name, topic string // of the relay, and of the records of add

	added int
	want  map[string]map[string][]string // values by topic and key
}

var (
	databasesMu sync.Mutex
	databases   = make(map[dbtest.Kind]dbtest.Database)
	tables      atomic.Int64
)

// databaseOf shares one database of a server, because creating tables is much cheaper.
func databaseOf(t *testing.T, k dbtest.Kind) dbtest.Database {
	if k == dbtest.SQLite {
		return dbtest.New(t, k)
	}
	databasesMu.Lock()
	defer databasesMu.Unlock()
	if _, ok := databases[k]; !ok {
		databases[k] = dbtest.New(t, k)
	}
	return databases[k]
}

// newShop makes the test parallel, and gives it an embedded cluster.
func newShop(t *testing.T, k dbtest.Kind, opts ...txntest.Opt) *shop {
	t.Parallel()
	return shopIn(t, databaseOf(t, k)).embed(opts...).migrate()
}

// onEach runs a subtest with a shop in each of the databases.
func onEach(t *testing.T, kinds []dbtest.Kind, test func(*shop)) {
	t.Parallel()
	for _, k := range kinds {
		t.Run(string(k), func(t *testing.T) { test(newShop(t, k)) })
	}
}

func kindsOf(dialects ...outbox.Dialect) []dbtest.Kind {
	return slices.DeleteFunc(dbtest.Kinds(), func(k dbtest.Kind) bool { return !slices.Contains(dialects, k.Dialect()) })
}

func shopIn(t *testing.T, d dbtest.Database) *shop {
	name := fmt.Sprint("outbox", tables.Add(1))
	table, err := sqltext.ParseTable(sqltext.Dialect(d.Dialect()), name)
	require.NoError(t, err)
	return &shop{
		T: t, database: d, db: d.Open(t), box: outbox.New(d.Dialect(), outbox.Table(name)), table: table, tableName: name,
		name: "relay", topic: "orders", want: make(map[string]map[string][]string),
	}
}

func (s *shop) embed(opts ...txntest.Opt) *shop {
	s.cluster = txntest.NewCluster(s.T, append([]txntest.Opt{txntest.NumBrokers(1), txntest.SeedTopics(2, s.topic)}, opts...)...)
	s.clientOpts = s.cluster.Opts()
	return s
}

func (s *shop) migrate() *shop {
	require.NoError(s, s.box.Migrate(s.Context(), s.db))
	return s
}

func (s *shop) exec(template string, args ...any) {
	s.Helper()
	_, err := s.db.ExecContext(s.Context(), s.table.Expand(template), args...)
	require.NoError(s, err)
}

func query[T any](s *shop, template string) (v T) {
	s.Helper()
	require.NoError(s, s.db.QueryRowContext(s.Context(), s.table.Expand(template)).Scan(&v))
	return v
}

func (s *shop) rows() int     { return query[int](s, `SELECT count(*) FROM {}`) }
func (s *shop) batch() int    { return query[int](s, `SELECT batch FROM {_state}`) }
func (s *shop) owner() string { return query[string](s, `SELECT owner FROM {_state}`) }

// rowMark is in the value of each record.
const rowMark = "row-"

// record returns a record with a unique value.
func (s *shop) record(topic, key string) *kgo.Record {
	s.added++
	return &kgo.Record{Topic: topic, Key: []byte(key), Value: fmt.Append(nil, rowMark, s.added)}
}

// records returns n records with three keys.
func (s *shop) records(topic string, n int) (records []*kgo.Record) {
	for range n {
		records = append(records, s.record(topic, fmt.Sprint("key", s.added%3)))
	}
	return records
}

func (s *shop) add(n int) { s.send(s.records(s.topic, n)...) }

// send stores records that must arrive.
func (s *shop) send(records ...*kgo.Record) {
	s.store(records...)
	s.expect(records...)
}

func (s *shop) store(records ...*kgo.Record) { require.NoError(s, s.begin(records...).Commit()) }

func (s *shop) begin(records ...*kgo.Record) *sql.Tx {
	tx, err := s.db.BeginTx(s.Context(), nil)
	require.NoError(s, err)
	require.NoError(s, s.box.Add(s.Context(), tx, records...))
	return tx
}

func (s *shop) expect(records ...*kgo.Record) {
	for _, r := range records {
		if s.want[r.Topic] == nil {
			s.want[r.Topic] = make(map[string][]string)
		}
		appendValue(s.want[r.Topic], r)
	}
}

func appendValue(byKey map[string][]string, r *kgo.Record) {
	byKey[string(r.Key)] = append(byKey[string(r.Key)], fmt.Sprintf("%.12q (%d bytes)", r.Value, len(r.Value)))
}

// patience is far longer than anything should take. After a slow count, a relay waits up to a minute for the next.
const patience = 90 * time.Second

// await calls holds in the test's goroutine.
func (s *shop) await(what string, holds func() bool) {
	s.Helper()
	deadline := time.Now().Add(patience)
	for pause := 2 * time.Millisecond; !holds(); pause = min(2*pause, 50*time.Millisecond) {
		if time.Now().After(deadline) {
			s.Fatalf("still waiting for %s after %v", what, patience)
		}
		<-time.After(pause)
	}
}

func (s *shop) awaitHit(fault interface{ Hits() int }) {
	s.Helper()
	s.await("the fault to hit", func() bool { return fault.Hits() > 0 })
}

func (s *shop) awaitRows(n int) {
	s.Helper()
	s.await(fmt.Sprint(n, " rows in the table"), func() bool { return s.rows() == n })
}

// verify waits until the table is empty, and then requires each expected record once, in its key's order.
func (s *shop) verify() {
	s.Helper()
	s.awaitRows(0)
	s.verifySent()
}

func (s *shop) verifySent() {
	s.Helper()
	require.NotEmpty(s, s.want)
	for topic, want := range s.want {
		got := make(map[string][]string)
		for _, r := range s.committed(topic) {
			appendValue(got, r)
		}
		require.Equal(s, want, got, "topic %s", topic)
	}
}

func (s *shop) committed(topic string) []*kgo.Record {
	s.Helper()
	records, err := readback.Committed(s.Context(), s.clientOpts, topic)
	require.NoError(s, err)
	return records
}

func (s *shop) client(opts ...kgo.Opt) *kgo.Client {
	cl, err := kgo.NewClient(slices.Concat(s.clientOpts, opts)...)
	require.NoError(s, err)
	s.Cleanup(cl.Close)
	return cl
}

func (s *shop) admin() *kadm.Client { return kadm.NewClient(s.client()) }

// createTopic takes the configs as names and values.
func (s *shop) createTopic(topic string, partitions int32, configs ...string) {
	s.Helper()
	byName := make(map[string]*string)
	for pair := range slices.Chunk(configs, 2) {
		byName[pair[0]] = &pair[1]
	}
	testkit.CreateTopic(s, s.client(), topic, partitions, 1, byName)
}

func (s *shop) deleteTopic(topic string) {
	s.Helper()
	_, err := s.admin().DeleteTopic(s.Context(), topic)
	require.NoError(s, err)
}

func (s *shop) configureTopic(topic, name, value string) {
	s.Helper()
	altered, err := s.admin().AlterTopicConfigs(s.Context(), []kadm.AlterConfig{{Name: name, Value: &value}}, topic)
	require.NoError(s, err)
	require.NoError(s, altered[0].Err)
}
