// Constructors calls the library's constructors, and uses their results on an embedded cluster that requires TLS and
// SASL. It prints the constructors' errors by step, as JSON. It panics if a constructor succeeds and its result
// then misbehaves.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// world is what the steps share. Each step returns only the error of its constructor.
type world struct {
	ctx     context.Context
	cluster *txntest.Cluster
	nc      *netclient.Client
	errorOf map[string]string
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	server := httptest.NewTLSServer(nil) // only for its certificate
	server.Close()
	roots := x509.NewCertPool()
	roots.AddCert(server.Certificate())
	cluster, err := txntest.Start(txntest.NumBrokers(1), txntest.SeedTopics(1, "in", "produced", "published", "copied"),
		txntest.TLS(&tls.Config{Certificates: server.TLS.Certificates}), txntest.Superuser("PLAIN", "user", "password"))
	must(err)
	cl, err := kgo.NewClient(append(cluster.Opts(), kgo.DefaultProduceTopic("in"))...)
	must(err)
	must(cl.ProduceSync(ctx, kgo.KeyStringRecord("a", "0"), kgo.KeyStringRecord("b", "1"), kgo.KeyStringRecord("c", "2")).FirstErr())

	w := &world{ctx: ctx, cluster: cluster, errorOf: make(map[string]string)}
	seed := kgo.SeedBrokers("SASL_SSL://" + cluster.ListenAddrs()[0])
	login := kgo.SASL(plain.Auth{User: "user", Pass: "password"}.AsMechanism())
	w.note("netclient.FromClient", w.connect(netclient.FromClient(cl, seed)))
	w.note("netclient.New", w.connect(netclient.New(seed, login, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}))))
	if w.nc != nil {
		w.runSteps()
	}
	must(json.NewEncoder(os.Stdout).Encode(w.errorOf))
}

func (w *world) runSteps() {
	w.note("producer", w.produce())
	w.note("publisher", w.publish())
	w.note("loop", w.consume("plain", 0))
	w.note("loop with options", w.consumeWithOptions())
	w.note("view", w.view())
	w.note("exactly-once sink", w.sink())

	_, err := producer.NewTransactional(w.nc, "id", kgo.DisableIdempotentWrite())
	w.note("producer with a forbidden option", unlessRejected(err, "needs idempotent writes"))
	idle := func(context.Context, *txnloop.Tx, []*kgo.Record) error { return nil }
	_, err = txnloop.New(w.nc, txnloop.ConsumerGroup("group", []string{"in"}, kgo.RebalanceTimeout(time.Minute)), idle) // kgo's default
	w.note("loop with a forbidden option", unlessRejected(err, "leave out kgo.RebalanceTimeout"))
	_, err = state.NewView(w.nc, "in", state.Bytes(), kgo.FetchIsolationLevel(kgo.ReadUncommitted())) // kgo's default
	w.note("view with a forbidden option", unlessRejected(err, "leave out kgo.FetchIsolationLevel"))

	// Relay does no I/O, so it needs no database.
	_, err = outbox.New(outbox.Postgres).Relay(new(sql.DB), w.nc, "relay")
	w.note("relay", err)

	// These take no options of kgo, so they are only created.
	_, err = txnsession.NewCommitter(w.nc)
	w.note("committer", err)
	_, err = shareconsumer.New(w.nc, "share", shareconsumer.Topics("in"))
	w.note("share consumer", err)
	_, err = sharesink.New(w.nc, sharesink.Config{Name: "sink", Group: "sink", Topics: []string{"in"}}, func() sharesink.Task { return nil })
	w.note("sink", err)
}

func (w *world) note(step string, err error) {
	if err != nil {
		w.errorOf[step] = err.Error()
	}
}

// connect initializes a session, whose requests need a lane with a copy of nc's seeds, dialer and credentials.
func (w *world) connect(nc *netclient.Client, err error) error {
	if err != nil {
		return err
	}
	expect("the seeds", fmt.Sprint(nc.KgoClient().OptValue(kgo.SeedBrokers)), fmt.Sprint(w.cluster.ListenAddrs()))
	s, err := txnsession.New(nc, "session")
	must(err)
	must(s.Initialize(w.ctx))
	must(s.Close(w.ctx))
	w.nc = nc
	return nil
}

func (w *world) produce() error {
	p, err := producer.NewTransactional(w.nc, "producer", kgo.DefaultProduceTopic("produced"))
	if err != nil {
		return err
	}
	must(p.Initialize(w.ctx))
	must(p.Begin(w.ctx))
	must(p.ProduceSync(w.ctx, kgo.StringRecord("value")).FirstErr())
	must(p.Commit(w.ctx))
	w.expectOneRecord("produced")
	return nil
}

func (w *world) publish() error {
	p, err := publisher.New(w.nc, "publisher", publisher.ProducerOpts(kgo.DefaultProduceTopic("published")))
	if err != nil {
		return err
	}
	must(p.Initialize(w.ctx))
	must(p.Publish(w.ctx, kgo.StringRecord("value")))
	w.expectOneRecord("published")
	return nil
}

func (w *world) expectOneRecord(topic string) {
	records, err := w.cluster.ReadCommitted(w.ctx, topic)
	must(err)
	expect("the number of records in "+topic, len(records), 1)
}

// consume runs a loop until its first call, which must begin at the offset start.
func (w *world) consume(group string, start int64, opts ...kgo.Opt) error {
	ctx, stop := context.WithCancel(w.ctx)
	defer stop()
	var first atomic.Int64
	first.Store(-1)
	l, err := txnloop.New(w.nc, txnloop.ConsumerGroup(group, []string{"in"}, opts...), func(_ context.Context, _ *txnloop.Tx, records []*kgo.Record) error {
		first.CompareAndSwap(-1, records[0].Offset)
		stop()
		return nil
	})
	if err != nil {
		return err
	}
	must(l.Run(ctx))
	expect("the first offset", first.Load(), start)
	return nil
}

func (w *world) consumeWithOptions() error {
	var isAssigned atomic.Bool
	err := w.consume("options", 2,
		kgo.ConsumeStartOffset(kgo.NewOffset().AtStart().Relative(2)),
		kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { isAssigned.Store(true) }))
	expect("whether the callback ran", isAssigned.Load(), err == nil)
	return err
}

func (w *world) view() error {
	v, err := state.NewView(w.nc, "in", state.Bytes())
	if err != nil {
		return err
	}
	go func() { must(v.Run(w.ctx)) }()
	value, _, err := v.Get(w.ctx, []byte("b"))
	must(err)
	expect("the view's value", string(value), "1")
	return nil
}

// sink runs an exactly-once sink until its first Put. It also returns the error of Run, which creates the producers.
func (w *world) sink() error {
	ctx, stop := context.WithCancel(w.ctx)
	defer stop()
	must(shareconsumer.CreateClaimLog(ctx, w.nc, "ktxn-claims", nil))
	must(shareconsumer.SetGroupConfig(ctx, w.nc, "once", map[string]string{"share.auto.offset.reset": "earliest"}))
	cfg := sharesink.Config{Group: "once", Topics: []string{"in"}, Mode: sharesink.ExactlyOnce, TransactionalIDPrefix: "once"}
	worker, err := sharesink.New(w.nc, cfg, func() sharesink.Task { return &copyOnce{stop: stop} })
	if err != nil {
		return err
	}
	if err := worker.Run(ctx); err != nil {
		return err
	}
	w.expectOneRecord("copied")
	return nil
}

// copyOnce is a task that copies one record, and then stops its worker.
type copyOnce struct {
	out  sharesink.TaskContext
	stop context.CancelFunc
}

func (c *copyOnce) Start(_ context.Context, out sharesink.TaskContext) error {
	c.out = out
	return nil
}

func (c *copyOnce) Put(ctx context.Context, records []*shareconsumer.Record) error {
	c.out.Produce(ctx, &kgo.Record{Topic: "copied", Value: records[0].Value}, nil)
	c.stop()
	return nil
}

func (*copyOnce) Stop(context.Context) error { return nil }

// unlessRejected returns nil if err rejects a forbidden option with the usual text.
func unlessRejected(err error, text string) error {
	if err == nil {
		return errors.New("the option was accepted")
	}
	if strings.Contains(err.Error(), text) {
		return nil
	}
	return err
}

func expect[T comparable](what string, got, want T) {
	if got != want {
		panic(fmt.Sprintf("%s: got %v, want %v", what, got, want))
	}
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
