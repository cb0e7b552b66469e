// Command sharehandoff bills each order of a share group exactly once. Workers prepare the transactions, and a
// committer in another process commits them.
package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// A billFunc returns an order's bill or its dead letter. After an error, it gets the order again.
type billFunc func(context.Context, *shareconsumer.Record) (*kgo.Record, error)

func billOrder(_ context.Context, order *shareconsumer.Record) (*kgo.Record, error) {
	if len(order.Value) == 0 { // a retry cannot help
		return order.DeadLetter("bad-orders", errors.New("the order is empty")), nil
	}
	return &kgo.Record{Topic: "bills", Key: order.Key, Value: order.Value}, nil
}

func runWorker(ctx context.Context, nc *netclient.Client, committer *txnsession.Committer, db store, name string, bill billFunc) error {
	orders, err := shareconsumer.New(nc, "shared-billing", shareconsumer.Topics("orders"),
		shareconsumer.ClaimLog("ktxn-claims"), shareconsumer.AutoRenew())
	if err != nil {
		return err
	}
	defer orders.Close(ctx)
	pool, err := txnsession.NewPool(nc, name, 16, txnsession.TransactionTimeout(10*time.Minute))
	if err != nil {
		return err
	}
	defer pool.Close(ctx) // leaves prepared transactions to the committer
	commitSaved(ctx, committer, db)
	if err := pool.Initialize(ctx); err != nil { // aborts whatever a predecessor's IDs still have open
		return err
	}

	finishing, cancel := context.WithCancel(context.WithoutCancel(ctx)) // outlasts ctx, to prepare the finished orders
	context.AfterFunc(ctx, func() { time.AfterFunc(10*time.Second, cancel) })
	for ctx.Err() == nil && pool.Err() == nil && orders.Err() == nil {
		batch, err := orders.Poll(ctx, 0)
		if bills, billed := billAll(ctx, batch.Records, bill); len(billed) > 0 { // possible despite an error
			err = errors.Join(err, handOff(finishing, pool, orders, db, bills, billed))
		}
		if hasFailed := err != nil || len(batch.Errs) > 0; hasFailed && ctx.Err() == nil {
			slog.Warn("retrying", "err", err, "partitions", batch.Errs)
			batch.Rewind() // skips the orders that are prepared
			time.Sleep(time.Second)
		}
	}
	return errors.Join(pool.Err(), orders.Err())
}

func billAll(ctx context.Context, batch []*shareconsumer.Record, bill billFunc) (bills []*kgo.Record, billed []*shareconsumer.Record) {
	for _, order := range batch { // before the transaction, so its timeout does not limit the work
		for attempt := 1; ctx.Err() == nil; attempt++ {
			b, err := bill(ctx, order)
			if err == nil {
				bills, billed = append(bills, b), append(billed, order)
				break
			}
			slog.Warn("unable to bill an order", "attempt", attempt, "err", err)
			time.Sleep(time.Second)
			if attempt == 3 {
				order.Ack(kgo.AckRelease) // it comes back, and the others continue meanwhile
				break
			}
		}
	}
	return bills, billed
}

func handOff(ctx context.Context, pool *txnsession.Pool, orders *shareconsumer.Consumer, db store, bills []*kgo.Record, billed []*shareconsumer.Record) error {
	txn, err := pool.Prepare(ctx, func(ctx context.Context, session *txnsession.Session) error {
		out, err := producer.For(session)
		if err != nil {
			return err
		}
		for _, b := range bills {
			out.Produce(ctx, b, nil) // Prepare reports a failure
		}
		return orders.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(billed...)...)
	})
	if err != nil {
		return err
	}
	for { // an unsaved transaction would block its orders and all consumers until its timeout
		err := db.save(txn)
		if err == nil || ctx.Err() != nil {
			return err
		}
		slog.Warn("unable to save a transaction", "err", err)
		time.Sleep(time.Second)
	}
}

func runCommitter(ctx context.Context, committer *txnsession.Committer, db store) {
	for tick := time.Tick(time.Second); ctx.Err() == nil; <-tick {
		commitSaved(ctx, committer, db)
	}
}

func commitSaved(ctx context.Context, committer *txnsession.Committer, db store) {
	pending, err := db.pending()
	attempt, cancel := context.WithTimeout(ctx, 30*time.Second) // Commit retries until then
	defer cancel()
	for _, r := range committer.Commit(attempt, pending) {
		err = errors.Join(err, r.Err)
		hasEnded := r.Status == txnsession.WasCommitted || r.Status == txnsession.WasAborted
		if hasEnded || errors.Is(r.Err, txnsession.ErrOutcomeLost) { // the claim log has the outcome
			err = errors.Join(err, db.remove(r.Txn))
		}
	}
	if err != nil && ctx.Err() == nil {
		slog.Warn("unable to commit every transaction", "err", err)
	}
}

// store is a set of transactions, each in a file of an existing directory.
type store string

func (dir store) path(txn txnsession.PreparedTxn) string {
	return filepath.Join(string(dir), fmt.Sprintf("%x.txn", sha256.Sum256([]byte(txn.String()))))
}

// save adds txn, and can be repeated. It needs no fsync: a transaction that the store loses is aborted at its timeout.
func (dir store) save(txn txnsession.PreparedTxn) error {
	partial := dir.path(txn) + ".tmp" // so that pending never reads half a text
	if err := os.WriteFile(partial, []byte(txn.String()), 0o600); err != nil {
		return err
	}
	return os.Rename(partial, dir.path(txn))
}

// pending returns the transactions that it can read, even if it also returns an error.
func (dir store) pending() (txns []txnsession.PreparedTxn, errs error) {
	files, errs := os.ReadDir(string(dir))
	for _, file := range files {
		if filepath.Ext(file.Name()) != ".txn" {
			continue
		}
		var txn txnsession.PreparedTxn
		text, err := os.ReadFile(filepath.Join(string(dir), file.Name()))
		if err == nil {
			err = txn.UnmarshalText(text)
		}
		if err == nil {
			txns = append(txns, txn)
		} else if !errors.Is(err, fs.ErrNotExist) { // otherwise another committer has removed it
			errs = errors.Join(errs, fmt.Errorf("%s: %w", file.Name(), err))
		}
	}
	return txns, errs
}

func (dir store) remove(txn txnsession.PreparedTxn) error {
	if err := os.Remove(dir.path(txn)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func main() {
	brokers := flag.String("brokers", "localhost:9092", "the seed brokers, separated by commas")
	dir := flag.String("store", ".", "the directory that all processes share")
	name := flag.String("name", "", "this worker's own name, which it keeps across restarts (required)")
	isCommitter := flag.Bool("committer", false, "be the committer instead of a worker")
	flag.Parse()
	if *name == "" && !*isCommitter {
		flag.Usage()
		os.Exit(2)
	}
	err := func() error {
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		nc, err := netclient.New(kgo.SeedBrokers(strings.Split(*brokers, ",")...))
		if err != nil {
			return err
		}
		defer nc.Close()
		committer, err := txnsession.NewCommitter(nc)
		if err != nil {
			return err
		}
		if *isCommitter {
			runCommitter(ctx, committer, store(*dir))
			return nil
		}
		return runWorker(ctx, nc, committer, store(*dir), *name, billOrder)
	}()
	if err != nil && !errors.Is(err, context.Canceled) {
		slog.Error("the process has stopped", "err", err)
		os.Exit(1)
	}
}
