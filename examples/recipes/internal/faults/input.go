//go:build unix

package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	_ "modernc.org/sqlite"

	"github.com/ktxn/ktxn/internal/wait"
)

// input is what a recipe must bill.
type input interface {
	// isReady reports whether a committer has created the store, if the input needs one.
	isReady(context.Context) bool
	// feed adds orders until a time.
	feed(ctx context.Context, until time.Time) error
	// values returns what identifies each order's bill or dead letter, after feed has returned.
	values() []string
	// recordOf returns the record that has a value, or nil if the input is no topic.
	recordOf(value string) *kgo.Record
}

// orders writes 500 orders a second to the topic orders. One in a hundred is empty, and so gets a dead letter.
type orders struct {
	opts    []kgo.Opt
	sent    []string
	records map[string]*kgo.Record
}

func newOrders(r *run) input {
	return &orders{opts: r.cluster.Opts(), records: make(map[string]*kgo.Record)}
}

func (*orders) isReady(context.Context) bool        { return true }
func (o *orders) values() []string                  { return o.sent }
func (o *orders) recordOf(value string) *kgo.Record { return o.records[value] }

func (o *orders) feed(ctx context.Context, until time.Time) error {
	cl, err := kgo.NewClient(append(o.opts, kgo.DefaultProduceTopic("orders"), kgo.UnknownTopicRetries(-1))...)
	if err != nil {
		return err
	}
	defer cl.Close()
	var failure kgo.FirstErrPromise
	for time.Now().Before(until) && wait.Sleep(ctx, 20*time.Millisecond) {
		for range 10 {
			value := fmt.Sprint("order-", len(o.sent))
			r := kgo.KeyStringRecord(value, value)
			if len(o.sent)%100 == 0 {
				r.Value = nil
			}
			cl.Produce(ctx, r, failure.Promise())
			o.sent = append(o.sent, value)
			o.records[value] = r
		}
	}
	return errors.Join(cl.Flush(ctx), failure.Err())
}

// batches fills the writers' store with as many batches as they can write in about half of the run. It does so before
// the faults begin, because a frozen process can keep SQLite locked.
type batches struct {
	path  string
	count int
	sent  []string
}

func newBatches(r *run) input {
	const perSecond = 2
	return &batches{path: r.storePath(), count: perSecond * len(workerNames) * int(r.duration.Seconds())}
}

func (b *batches) values() []string          { return b.sent }
func (*batches) recordOf(string) *kgo.Record { return nil }

func openStore(path string) (*sql.DB, error) {
	return sql.Open("sqlite", "file:"+path+"?mode=rw&_pragma=busy_timeout(10000)")
}

func (b *batches) isReady(ctx context.Context) bool {
	db, err := openStore(b.path)
	if err != nil {
		return false
	}
	defer db.Close()
	_, err = db.ExecContext(ctx, `SELECT 1 FROM batches INDEXED BY due_batches WHERE NOT done`)
	return err == nil
}

func (b *batches) feed(ctx context.Context, _ time.Time) error {
	db, err := openStore(b.path)
	if err != nil {
		return err
	}
	defer db.Close()
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	for i := range b.count {
		first := len(b.sent)
		for range 20 {
			b.sent = append(b.sent, fmt.Sprint("order-", len(b.sent)))
		}
		writer, lines := workerNames[i%len(workerNames)], strings.Join(b.sent[first:], "\n")
		if _, err := tx.ExecContext(ctx, `INSERT INTO batches (writer, lines) VALUES ($1, $2)`, writer, lines); err != nil {
			return errors.Join(err, tx.Rollback())
		}
	}
	return tx.Commit()
}
