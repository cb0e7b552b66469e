// Package inboxtest_test tests package inbox with real databases.
package inboxtest_test

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"
	_ "modernc.org/sqlite"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "6") // they mostly wait; go test's -parallel comes after this
	goleak.VerifyTestMain(dbtest.Main(kafkatest.Main(m)))
}

const patience = 90 * time.Second

var errBad = errors.New("bad record")

type handleFunc = func(context.Context, *sql.Tx, *kgo.Record) error

// kit is a database with an inbox. A record's value is a number, and its effect is a row with that number.
type kit struct {
	*testing.T
	d     dbtest.Database
	group string
	box   *inbox.Box
	// db is the handler's pool, to which faults apply. plain is the test's.
	db, plain *sql.DB
	faults    *sqlfault.Injector

	clusterOpts []txntest.Opt
}

func onEach(t *testing.T, test func(*kit)) { on(t, dbtest.Kinds(), test) }

func on(t *testing.T, kinds []dbtest.Kind, test func(*kit)) {
	t.Parallel()
	for _, kind := range kinds {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel()
			test(newKit(t, dbtest.New(t, kind)))
		})
	}
}

func except(kinds ...dbtest.Kind) []dbtest.Kind {
	return slices.DeleteFunc(dbtest.Kinds(), func(k dbtest.Kind) bool { return slices.Contains(kinds, k) })
}

var (
	postgres = []dbtest.Kind{dbtest.Postgres}
	sqlite   = []dbtest.Kind{dbtest.SQLite}
)

func newKit(t *testing.T, d dbtest.Database) *kit {
	k := &kit{T: t, d: d, group: "billing", plain: d.Open(t)}
	k.db, k.faults = sqlfault.Open(t, d.Driver(), d.DSN)
	k.configure()
	k.exec("CREATE TABLE effects (seq " + map[dbtest.Kind]string{
		dbtest.Postgres: "serial", dbtest.MariaDB: "serial", dbtest.MySQL: "serial", dbtest.SQLite: "integer PRIMARY KEY",
	}[d.Kind] + ", n integer NOT NULL)")
	return k
}

// configure allows batches at InnoDB's default level, because most rules are about batches. isolation_test.go does not.
func (k *kit) configure(opts ...inbox.Opt) {
	k.box = inbox.New(k.d.Dialect(), k.group, append(opts, inbox.BatchAtAnyIsolation())...)
	require.NoError(k, k.box.Migrate(k.Context(), k.plain))
}

// reopen gives the handler a pool with more parameters in its DSN.
func (k *kit) reopen(params string) {
	separator := "?"
	if strings.Contains(k.d.DSN, "?") {
		separator = "&"
	}
	k.db, k.faults = sqlfault.Open(k, k.d.Driver(), k.d.DSN+separator+params)
}

func (k *kit) exec(statements ...string) {
	k.Helper()
	for _, s := range statements {
		_, err := k.plain.ExecContext(k.Context(), s)
		require.NoError(k, err, s)
	}
}

func (k *kit) ints(query string) []int {
	k.Helper()
	rows, err := k.plain.QueryContext(k.Context(), query)
	require.NoError(k, err)
	defer rows.Close()
	var all []int
	for rows.Next() {
		var n int
		require.NoError(k, rows.Scan(&n))
		all = append(all, n)
	}
	require.NoError(k, rows.Err())
	return all
}

func (k *kit) effects() []int { return k.ints("SELECT n FROM effects ORDER BY seq") }
func (k *kit) marks() int     { return k.ints("SELECT count(*) FROM inbox")[0] }

func (k *kit) await(what string, isDone func() bool) {
	k.Helper()
	for deadline := time.Now().Add(patience); !isDone(); <-time.After(10 * time.Millisecond) {
		require.True(k, time.Now().Before(deadline), "still waiting for %s", what)
	}
}

func (k *kit) awaitHit(i *sqlfault.Injection) {
	k.Helper()
	k.await("the fault", func() bool { return i.Hits() > 0 })
}

func (k *kit) handler(handle handleFunc) txnloop.Handler {
	return inbox.Handler(k.box, inbox.SQL(k.db), handle)
}

// call calls a new handler without a loop, and requires it to succeed.
func (k *kit) call(handle handleFunc, input ...*kgo.Record) txnlooptest.Result {
	k.Helper()
	res, err := txnlooptest.Call(k.Context(), k.handler(handle), input...)
	require.NoError(k, err)
	return res
}

// callUntilReturn calls h without a loop. Unlike txnlooptest.Call, it waits for h even if ctx is done.
func (k *kit) callUntilReturn(ctx context.Context, h txnloop.Handler, numbers ...int) error {
	_, err := txnlooptest.Call(k.Context(), func(_ context.Context, tx *txnloop.Tx, all []*kgo.Record) error {
		return h(ctx, tx, all)
	}, records(numbers...)...)
	return err
}

// warm returns a handler that is past its first transaction, which has only one record, and expects its
// function to be fast. If it had timed only one record, a short stall would make its next transaction small.
func (k *kit) warm(handle handleFunc) txnloop.Handler {
	h := k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
		if r.Topic == "warm" {
			return nil
		}
		return handle(ctx, tx, r)
	})
	input := records(upTo(100)...)
	for _, r := range input {
		r.Topic = "warm"
	}
	_, err := txnlooptest.Call(k.Context(), h, input...)
	require.NoError(k, err)
	k.exec("DELETE FROM inbox WHERE topic = 'warm'")
	return h
}

func number(r *kgo.Record) int {
	n, _ := strconv.Atoi(string(r.Value))
	return n
}

func insertEffect(r *kgo.Record) string {
	return fmt.Sprintf("INSERT INTO effects (n) VALUES (%d)", number(r))
}

func apply(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
	_, err := tx.ExecContext(ctx, insertEffect(r))
	return err
}

// failing applies each record, and then returns err for those with one of the numbers.
func failing(err error, bad ...int) handleFunc {
	return func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
		if applyErr := apply(ctx, tx, r); applyErr != nil || !slices.Contains(bad, number(r)) {
			return applyErr
		}
		return err
	}
}

func upTo(n int) (numbers []int) {
	for i := range n {
		numbers = append(numbers, i)
	}
	return numbers
}

// records returns a record for each number, with that offset.
func records(numbers ...int) (all []*kgo.Record) {
	for _, n := range numbers {
		all = append(all, &kgo.Record{Topic: "orders", Offset: int64(n), Value: []byte(strconv.Itoa(n)), Timestamp: time.UnixMilli(1)})
	}
	return all
}

// loopKit adds a cluster and a group. It is also the logger and the hook of its clients.
type loopKit struct {
	*kit
	cluster              *txntest.Cluster // nil on Kafka
	opts, groupOpts      []kgo.Opt
	nc                   *netclient.Client
	raw                  *kgo.Client
	in, letters          string
	isShare              bool
	claimLog             string // connect sets the default
	partitions, produced int
	log                  testkit.Log

	mu       sync.Mutex
	failures []error
}

// onGroups runs test on each database with each kind of group.
func onGroups(t *testing.T, kinds []dbtest.Kind, partitions int, test func(*loopKit)) {
	t.Parallel()
	for name, isShare := range map[string]bool{"consumer": false, "share": true} {
		t.Run(name, func(t *testing.T) {
			on(t, kinds, func(k *kit) { test(k.withCluster(partitions, isShare)) })
		})
	}
}

func onLoop(t *testing.T, kinds []dbtest.Kind, test func(*loopKit)) {
	on(t, kinds, func(k *kit) { test(k.withCluster(1, false)) })
}

// onLoopInBubble is onLoop on SQLite in a bubble of testing/synctest, where time passes only
// while every goroutine waits.
func onLoopInBubble(t *testing.T, test func(*loopKit)) {
	t.Parallel()
	t.Run(string(dbtest.SQLite), func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			k := newKit(t, dbtest.New(t, dbtest.SQLite))
			k.clusterOpts = []txntest.Opt{txntest.InMemory()}
			test(k.withCluster(1, false))
		})
	})
}

func (k *kit) withCluster(partitions int, isShare bool, opts ...kfake.Opt) *loopKit {
	l := &loopKit{kit: k, in: "orders", letters: "letters", isShare: isShare, partitions: partitions}
	l.cluster = txntest.NewCluster(k, append([]txntest.Opt{
		txntest.NumBrokers(1), txntest.SeedTopics(int32(partitions), l.in), txntest.SeedTopics(1, l.letters, "bills"),
		txntest.KfakeOpts(append(opts, kfake.BrokerConfigs(map[string]string{"group.share.heartbeat.interval.ms": "200"}))...),
	}, k.clusterOpts...)...)
	l.connect(l.cluster.Opts())
	return l
}

func (k *loopKit) connect(opts []kgo.Opt) {
	var err error
	k.opts, k.nc = opts, k.client(opts)
	k.raw, err = kgo.NewClient(append(slices.Clip(opts), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(k, err)
	k.Cleanup(k.raw.Close)
	if k.isShare {
		k.claimLog = cmp.Or(k.claimLog, "ktxn-claims")
		require.NoError(k, shareconsumer.CreateClaimLog(k.Context(), k.nc, k.claimLog, nil))
		require.NoError(k, shareconsumer.SetGroupConfig(k.Context(), k.nc, k.group,
			map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}))
	}
}

func (k *loopKit) client(opts []kgo.Opt) *netclient.Client {
	nc, err := netclient.New(append(slices.Clip(opts), kgo.WithLogger(&k.log), netclient.WithHooks(k))...)
	require.NoError(k, err)
	k.Cleanup(nc.Close)
	return nc
}

func (k *loopKit) OnLoopFailure(f txnloop.Failure) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.failures = append(k.failures, f.Err)
}

// failed returns the failures that mention text.
func (k *loopKit) failed(text string) []error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(k.failures), func(err error) bool { return !strings.Contains(err.Error(), text) })
}

func (k *loopKit) awaitLine(text string) {
	k.Helper()
	k.await("a warning with "+text, func() bool { return k.log.Count(text) > 0 })
}

// produce writes the next n numbers to the partitions in turn, and returns them as they will be read.
func (k *loopKit) produce(n int) (all []*kgo.Record) {
	for range n {
		value := []byte(strconv.Itoa(k.produced))
		all = append(all, &kgo.Record{Topic: k.in, Partition: int32(k.produced % k.partitions), Key: value, Value: value})
		k.produced++
	}
	require.NoError(k, k.raw.ProduceSync(k.Context(), all...).FirstErr())
	return all
}

type running struct {
	*txnloop.Loop
	k      *loopKit
	cancel func()
	wait   func() error
}

func (k *loopKit) start(h txnloop.Handler, opts ...txnloop.Opt) running {
	fast := []kgo.Opt{kgo.HeartbeatInterval(200 * time.Millisecond), kgo.FetchMaxWait(200 * time.Millisecond)}
	source := txnloop.ConsumerGroup(k.group, []string{k.in}, append(fast, k.groupOpts...)...)
	if k.isShare {
		source = txnloop.ShareGroup(k.group, []string{k.in}, shareconsumer.ClaimLog(k.claimLog))
	}
	loop, err := txnloop.New(k.nc, source, h, append([]txnloop.Opt{txnloop.DeadLetters(k.letters)}, opts...)...)
	require.NoError(k, err)
	ctx, cancel := context.WithTimeout(k.Context(), 2*patience)
	done := make(chan error, 1)
	go func() { done <- loop.Run(ctx) }()
	r := running{loop, k, cancel, sync.OnceValue(func() error { return <-done })}
	k.Cleanup(func() {
		k.faults.ReleaseAll()
		cancel()
		_ = r.wait()
		if k.Failed() {
			k.T.Logf("failures: %.3000v", fmt.Sprint(k.failed("")))
			k.T.Logf("warnings: %.3000v", fmt.Sprint(k.log.Lines()))
		}
	})
	return r
}

// awaitStart returns once the member of a new group and the inbox's first check have both asked for its offsets.
// A check that came after a commit would go on to query the database.
func (r running) awaitStart() {
	r.k.Helper()
	r.k.await("the first check", func() bool { return r.k.cluster.Requests(int16(kmsg.OffsetFetch)) >= 2 })
}

func (r running) awaitRecords(n int) {
	r.k.Helper()
	r.k.await(fmt.Sprint(n, " records"), func() bool { return r.Stats().Records >= int64(n) })
}

func (r running) stop() {
	r.cancel()
	require.NoError(r.k, r.wait())
}

// finish stops the loop once it has committed all that was produced.
func (r running) finish() {
	r.k.Helper()
	r.awaitRecords(r.k.produced)
	r.stop()
}

func (k *loopKit) committed(topic string) (numbers []int) {
	all, err := readback.Committed(k.Context(), k.opts, topic)
	require.NoError(k, err)
	for _, r := range all {
		numbers = append(numbers, number(r))
	}
	return numbers
}
