package main

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
)

// faults counts the orders that each failure has put at risk.
type faults struct {
	undeleted   int64 // sent by the killed relay, and left in the outbox
	recovered   int64 // deleted by the next relay without being sent
	redelivered int64 // billed, and then passed to the inbox again
}

// work posts, relays and bills the orders concurrently, until all are billed.
func (d *demo) work(ctx context.Context) (f faults, _ error) {
	quiet := kgo.WithLogger(kgo.BasicLogger(io.Discard, kgo.LogLevelError, nil)) // the example reports its own faults
	nc, err := netclient.New(append(d.cluster.Opts(), quiet)...)
	if err != nil {
		return f, err
	}
	defer nc.Close()
	relay, err := d.newRelay(nc)
	if err != nil {
		return f, err
	}
	var redelivered atomic.Int64
	loop, err := d.newLoop(nc, d.failOnce(d.billing(), &redelivered))
	if err != nil {
		return f, err
	}

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return loop.Run(ctx) })
	g.Go(func() (err error) {
		if f.undeleted, err = d.runFirstRelay(ctx); err != nil {
			return err
		}
		return relay.Run(ctx)
	})
	g.Go(func() error {
		err := d.postOrders(ctx)
		if err == nil {
			err = d.awaitBilling(ctx, relay, loop)
		}
		if err == nil {
			stop()
		}
		return err
	})
	if err := g.Wait(); err != nil {
		return f, err
	}
	f.recovered, f.redelivered = relay.Stats().RecoveredRows, redelivered.Load()
	d.logf("relay 2  took over, found %d orders in the last receipt, and deleted their rows without sending them again", f.recovered)
	return f, nil
}

// postOrders serves the shop on a free loopback port, and sends it the orders.
func (d *demo) postOrders(ctx context.Context) error {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /orders", d.postOrder)
	server := httptest.NewServer(mux)
	defer server.Close()
	d.logf("shop     takes %d orders at %s/orders, and saves each in %v together with its record", len(d.orders), server.URL, d.dialect)
	for _, o := range d.orders {
		if err := post(ctx, server, o); err != nil {
			return fmt.Errorf("posting order %d: %w", o.ID, err)
		}
	}
	return nil
}

func post(ctx context.Context, server *httptest.Server, o order) error {
	body, err := json.Marshal(o)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, server.URL+"/orders", bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := server.Client().Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusCreated {
		return errors.New(resp.Status)
	}
	return nil
}

// runFirstRelay runs a relay in a child process, and returns the size of the batch at which it was killed.
func (d *demo) runFirstRelay(ctx context.Context) (undeleted int64, _ error) {
	var out strings.Builder
	killed, err := child.Run(ctx, &out, "relay", d.cluster.Brokers(), d.driver, d.dsn, d.name, strconv.Itoa(len(d.orders)/2))
	if err != nil {
		return 0, err
	}
	if _, err := fmt.Sscan(out.String(), &undeleted); err != nil || !killed {
		return 0, errors.New("the first relay has ended too early")
	}
	d.logf("relay 1  killed with SIGKILL after committing %d orders to Kafka, before deleting their rows", undeleted)
	return undeleted, nil
}

// relayUntilKilled is the child process of runFirstRelay.
func relayUntilKilled(ctx context.Context, args []string) error {
	if len(args) != 6 {
		return fmt.Errorf("the relay's process needs 6 arguments, not %d", len(args))
	}
	brokers, driver, dsn, name := strings.Split(args[1], ","), args[2], args[3], args[4]
	rows, err := strconv.Atoi(args[5])
	if err != nil {
		return err
	}
	db, err := sql.Open(driver, dsn)
	if err != nil {
		return err
	}
	defer db.Close()
	nc, err := netclient.New(kgo.SeedBrokers(brokers...), kgo.MetadataMinAge(50*time.Millisecond), netclient.WithHooks(&killer{rows}))
	if err != nil {
		return err
	}
	defer nc.Close()
	relay, err := newShop(name, db, dialects[driver]).newRelay(nc)
	if err != nil {
		return err
	}
	return relay.Run(ctx)
}

// killer kills the process once its relay has sent some rows. The hook runs between the Kafka commit
// and the DELETE.
type killer struct{ rowsLeft int }

func (k *killer) OnRelayCommit(c outbox.Commit) {
	if k.rowsLeft -= c.Rows; k.rowsLeft <= 0 {
		fmt.Println(c.Rows)
		child.Die()
	}
}

// failOnce fails the first call that has committed in SQL, so the loop redelivers its records.
func (d *demo) failOnce(handler txnloop.Handler, redelivered *atomic.Int64) txnloop.Handler {
	return func(ctx context.Context, tx *txnloop.Tx, records []*kgo.Record) error {
		err := handler(ctx, tx, records)
		if err != nil || !redelivered.CompareAndSwap(0, int64(len(records))) {
			return err
		}
		d.logf("billing  failed after adding %d orders to the balances, before committing their offsets: they are redelivered", len(records))
		return txnloop.Retriable(errors.New("a deliberate failure"))
	}
}

// awaitBilling waits until the outbox is empty and the billing group has committed the offsets of all
// orders. If either stands still, the error includes what the relay and the loop are retrying.
func (d *demo) awaitBilling(ctx context.Context, relay *outbox.Relay, loop *txnloop.Loop) error {
	err := examplekit.Await(ctx, "orders are in the outbox", func() (int64, error) {
		backlog, err := d.out.Backlog(ctx, d.db)
		return backlog.Rows, err
	})
	if err == nil {
		err = d.cluster.AwaitConsumed(ctx, d.group(), d.topic())
	}
	if err != nil {
		return errors.Join(err, relay.Status().Err, loop.Status().Err)
	}
	return nil
}
