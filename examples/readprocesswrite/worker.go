package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// errKilled ends a worker that may send nothing more.
var errKilled = errors.New("the worker was killed")

// endLimit bounds one transaction, so that the worker notices a cluster that does
// not answer any more.
const endLimit = 30 * time.Second

// job is what the workers have in common.
type job struct {
	name     string // of the group, and the beginning of the transactional ids
	in, out  string // topics
	batch    int    // lines in a transaction at most
	shared   bool   // a share group reads, not a consumer group
	claimLog string // the topic of its claims; empty on a cluster with KIP-1289
	progress *progress
	say      func(format string, args ...any)
}

// worker is one member of the group, with its session. In production it is a
// process of its own.
type worker struct {
	*job
	number  int
	brokers []kgo.Opt // how to reach them
	// written, if set, is called before each commit of so many lines; the example
	// lets one transaction fail there and kills one worker.
	written func(ctx context.Context, lines int) error

	nc       *netclient.Client
	session  *txnsession.Session
	producer *producer.Producer
	source   source
}

// run works until all lines are committed, or ctx ends.
func (w *worker) run(ctx context.Context) error {
	if err := w.start(ctx); err != nil {
		return fmt.Errorf("worker %d: %w", w.number, err)
	}
	polling, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		defer stop()
		select {
		case <-w.progress.done:
		case <-polling.Done():
		}
	}()
	for {
		records, errs := w.source.poll(polling, w.batch)
		if len(records) > 0 {
			// A transaction that has begun is ended, also while the program stops.
			err := w.process(context.WithoutCancel(ctx), records)
			if errors.Is(err, errKilled) {
				return err
			}
			if err != nil {
				return errors.Join(fmt.Errorf("worker %d: %w", w.number, err), w.stop(ctx))
			}
		}
		w.source.between()
		if polling.Err() != nil {
			return errors.Join(ctx.Err(), w.stop(ctx))
		}
		for _, err := range errs {
			if errors.Is(err, shareconsumer.ErrClaimLogConfig) || errors.Is(err, shareconsumer.ErrClaimLogLost) {
				return errors.Join(fmt.Errorf("worker %d: %w", w.number, err), w.stop(ctx)) // the next poll would fail too
			}
			w.say("worker %d  %v", w.number, err)
		}
	}
}

// start takes over the transactional id and then joins the group. So an open transaction of
// the worker before this one is aborted before its lines are read again.
func (w *worker) start(ctx context.Context) (err error) {
	if w.nc, err = netclient.New(w.brokers...); err != nil {
		return err
	}
	// The id is the same for each process that takes this worker's place.
	if w.session, err = txnsession.New(w.nc, fmt.Sprintf("%s-%d", w.name, w.number)); err != nil {
		return err
	}
	if w.producer, err = producer.New(w.session, kgo.DefaultProduceTopic(w.out)); err != nil {
		return err
	}
	if err = w.session.Initialize(ctx); err != nil {
		return err
	}
	var src source
	if w.shared {
		src, err = newShare(w)
	} else {
		src, err = newGroup(w)
	}
	if err == nil { // else src is a nil of its type
		w.source = src
	}
	return err
}

// process makes one transaction of the records. It returns nil when they are
// committed, and when they were not and will be read again.
func (w *worker) process(ctx context.Context, records []*kgo.Record) error {
	ctx, cancel := context.WithTimeout(ctx, endLimit)
	defer cancel()
	if err := w.session.Begin(ctx); err != nil {
		return err
	}
	err := w.transact(ctx, records)
	switch {
	case err == nil:
		w.progress.commit(len(records))
		return nil
	case errors.Is(err, errKilled):
		return err
	case txnsession.IsFenced(err):
		// Another process has taken over this worker's id, and does its work.
		w.say("worker %d  stops, because another process has taken over its id", w.number)
		return err
	}
	if err := w.abort(ctx); err != nil {
		return err
	}
	w.progress.abort()
	w.say("worker %d  aborted a transaction of %d lines and reads them again: %v", w.number, len(records), err)
	w.source.again()
	return nil
}

func (w *worker) transact(ctx context.Context, records []*kgo.Record) error {
	// This comes first: whatever fails from here on, the lines are read again.
	if err := w.source.join(ctx); err != nil {
		return err
	}
	for _, r := range records {
		for word, n := range count(string(r.Value)) {
			// Commit returns the error of a record that could not be written.
			w.producer.Produce(ctx, &kgo.Record{Key: []byte(word), Value: strconv.AppendInt(nil, int64(n), 10)}, nil)
		}
	}
	if w.written != nil {
		if err := w.written(ctx, len(records)); err != nil {
			return err
		}
	}
	err := w.session.Commit(ctx)
	if txnsession.IsOutcomeUnknown(err) && ctx.Err() == nil {
		// The transaction may be committed. The same call again finds out.
		err = w.session.Commit(ctx)
	}
	return err
}

func (w *worker) abort(ctx context.Context) error {
	err := w.session.Abort(ctx)
	if txnsession.IsOutcomeUnknown(err) && ctx.Err() == nil {
		err = w.session.Abort(ctx)
	}
	return err
}

// stop leaves the group and closes the producer and the session.
func (w *worker) stop(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx) // each call has a bound of its own
	return errors.Join(w.source.leave(ctx), w.producer.Close(ctx), w.session.Close(ctx))
}

// free closes the clients, also those of a killed worker.
func (w *worker) free() {
	if w.source != nil {
		w.source.close()
	}
	if w.nc != nil {
		w.nc.Close()
	}
}

// count counts the words of a line.
func count(line string) map[string]int {
	counts := make(map[string]int)
	for _, word := range strings.FieldsFunc(strings.ToLower(line), func(r rune) bool {
		return !unicode.IsLetter(r) && r != '\''
	}) {
		if word = strings.Trim(word, "'"); word != "" {
			counts[word]++
		}
	}
	return counts
}
