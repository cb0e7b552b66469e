package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// txnKit is a cluster with a topic of two partitions, and writers of transactions.
type txnKit struct {
	*testkit.Kit

	embedded *txntest.Cluster // nil on a real Kafka
	nc       *netclient.Client
	tv0      bool
	mark     string // begins each transactional ID
}

func embeddedTxnKit(t *testing.T, opts ...txntest.Opt) *txnKit {
	t.Helper()
	c := txntest.NewCluster(t, append(opts, txntest.SeedTopics(2, "orders"))...)
	k := &txnKit{Kit: testkit.New(t, c.ListenAddrs(), "orders"), embedded: c}
	k.Dial = testkit.DialerOf(t, c.Opts())
	k.NewNet()
	k.nc = k.Client()
	return k
}

func kafkaTxnKit(t *testing.T, c *kafkatest.Cluster) *txnKit {
	t.Helper()
	nc, err := netclient.New(c.Opts()...)
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	tv0 := c.Spec().TransactionVersion == 0 || !c.Spec().Has(kafkatest.TV2)
	return &txnKit{Kit: testkit.On(t, c, 2), nc: nc, tv0: tv0, mark: kafkatest.UniqueID(t) + "-"}
}

// eachTxnKit runs a test on embedded and real clusters with the transaction versions.
func eachTxnKit(t *testing.T, versions []int16, test func(*testing.T, *txnKit)) {
	t.Helper()
	for _, version := range versions {
		t.Run(fmt.Sprint("embedded TV", version), func(t *testing.T) {
			t.Parallel()
			k := embeddedTxnKit(t, txntest.TransactionVersion(version))
			k.tv0 = version == 0
			test(t, k)
		})
		t.Run(fmt.Sprint("kafka TV", version), func(t *testing.T) {
			t.Parallel()
			spec := kafkatest.Latest()
			kafkatest.Needs(t, kafkatest.DescribeTransactions)
			if version == 0 {
				spec = kafkatest.TV0()
			} else {
				kafkatest.Needs(t, kafkatest.TV2)
			}
			test(t, kafkaTxnKit(t, kafkatest.Shared(t, spec)))
		})
	}
}

var bothTxnVersions = []int16{2, 0}

func (k *txnKit) ktxn(code int, stdin string, args ...string) result {
	k.Helper()
	return invocation{seeds: k.Seeds, stdin: stdin}.expect(k.T, code, args...)
}

// results runs commit or abort, and returns the result of each row.
func (k *txnKit) results(code int, stdin string, args ...string) (results []endResult) {
	k.Helper()
	for _, r := range decodeLines[endReport](k.T, k.ktxn(code, stdin, append(args, "-o", "json")...).stdout) {
		results = append(results, r.Result)
	}
	return results
}

func (k *txnKit) describe(id string) txnInfo {
	k.Helper()
	return decodeLines[txnInfo](k.T, k.ktxn(exitOK, "", "describe", id, "-o", "json").stdout)[0]
}

// start runs the command in the background, through the kit's dialer if it has one.
func (k *txnKit) start(ctx context.Context, stdin string, args ...string) <-chan result {
	var stdout, stderr strings.Builder
	a := &app{stdin: strings.NewReader(stdin), stdout: &stdout, stderr: &stderr, getenv: func(string) string { return "" }}
	if k.Dial != nil {
		a.conn.extra = []kgo.Opt{kgo.Dialer(k.Dial)}
	}
	done := make(chan result, 1)
	go func() {
		code := a.run(ctx, append(args, "--brokers", strings.Join(k.Seeds, ",")))
		done <- result{code, stdout.String(), stderr.String()}
	}()
	return done
}

// txnWriter owns a transactional ID.
type txnWriter struct {
	*txnsession.Session

	k  *txnKit
	id string
	p  *producer.Producer
}

func (k *txnKit) writer(name string) *txnWriter {
	k.Helper()
	w := &txnWriter{k: k, id: k.mark + name}
	w.Session = k.Session(k.nc, w.id, txnsession.TransactionTimeout(5*time.Minute))
	var err error
	w.p, err = producer.For(w.Session, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(k, err)
	require.NoError(k, w.Initialize(k.Ctx()))
	return w
}

func (w *txnWriter) write(partition int32, value string) error {
	return w.p.ProduceSync(w.k.Ctx(), &kgo.Record{Topic: w.k.Topic, Partition: partition, Value: []byte(value)}).FirstErr()
}

// open begins a transaction with a record in partition 0.
func (w *txnWriter) open(value string) *txnWriter {
	w.k.Helper()
	require.NoError(w.k, w.Begin(w.k.Ctx()))
	require.NoError(w.k, w.write(0, value))
	return w
}

func (w *txnWriter) prepare(value string) txnsession.PreparedTxn {
	w.k.Helper()
	p, err := w.open(value).Prepare(w.k.Ctx())
	require.NoError(w.k, err)
	return p
}

func (w *txnWriter) commit() {
	w.k.Helper()
	require.NoError(w.k, w.Commit(w.k.Ctx()))
}

func txnLines(txns ...txnsession.PreparedTxn) string {
	var b strings.Builder
	for _, p := range txns {
		fmt.Fprintln(&b, p)
	}
	return b.String()
}

func txnTriple(p txnsession.PreparedTxn) string {
	return fmt.Sprintf("%s,%d,%d\n", p.TransactionalID, p.ProducerID, p.ProducerEpoch)
}

func savedAs[T string | []byte](t *testing.T, name string, content T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}
