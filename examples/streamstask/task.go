package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// task owns one partition of the input and its part of the store.
type task struct {
	brokers          []kgo.Opt // connection options
	app              string    // the group, and the prefix of the transactional ID
	input, changelog string    // topics
	end              int64     // of the input
	every            int       // records in a transaction
	logf             func(format string, args ...any)

	// committed returns the committed records of a topic, in order.
	committed func(ctx context.Context, topic string) ([]*kgo.Record, error)
	// processed is called after each record; the example injects failures there.
	processed func(ctx context.Context, r *kgo.Record) error

	nc       *netclient.Client
	session  *txnsession.Session
	producer *producer.Producer
	consumer *kgo.Client

	store    map[string]int
	position int64 // the next record of the input
	since    int   // records since the last commit
}

// retryBackoff is the pause after a failure. Without it, the task would read its whole changelog
// again and again during an outage, as fast as the brokers allow.
const retryBackoff = 500 * time.Millisecond

// errKilled stops a task without aborting its transaction.
var errKilled = errors.New("the task was killed")

// run works until the input is counted and committed.
func (t *task) run(ctx context.Context) (err error) {
	if t.nc, err = netclient.New(t.brokers...); err != nil {
		return err
	}
	defer t.nc.Close()
	defer t.closeConsumer()
	// The ID names the task: the next process that runs it fences this one and
	// aborts its transaction.
	if t.session, err = txnsession.New(t.nc, t.app+"-0_0"); err != nil {
		return err
	}
	if t.producer, err = producer.New(t.session, kgo.DefaultProduceTopic(t.changelog)); err != nil {
		return err
	}
	if err := t.session.Initialize(ctx); err != nil {
		return err
	}
	if err := t.restore(ctx); err != nil {
		return err
	}
	for t.position < t.end {
		err := t.iterate(ctx)
		if errors.Is(err, errKilled) {
			return err
		}
		if err != nil {
			if err := t.recoverFrom(ctx, err); err != nil {
				return err
			}
		}
	}
	return errors.Join(t.producer.Close(ctx), t.session.Close(ctx))
}

// iterate processes some records, and commits if a commit is due.
func (t *task) iterate(ctx context.Context) error {
	fetches := t.consumer.PollRecords(ctx, t.every-t.since)
	if err := fetches.Err(); err != nil {
		return err
	}
	for _, r := range fetches.Records() {
		if err := t.maybeBegin(ctx); err != nil {
			return err
		}
		if err := t.process(ctx, r); err != nil {
			return err
		}
	}
	if t.since >= t.every || t.position >= t.end {
		return t.commit(ctx)
	}
	return nil
}

// maybeBegin begins a transaction unless the session already has one open.
func (t *task) maybeBegin(ctx context.Context) error {
	if t.session.State() == txnsession.StateInTransaction {
		return nil
	}
	return t.session.Begin(ctx)
}

// process counts one word, in the store and in its changelog.
func (t *task) process(ctx context.Context, r *kgo.Record) error {
	word := string(r.Value)
	t.store[word]++
	// The compacted changelog would reject a nil r.Value as the key, at every retry.
	t.producer.Produce(ctx, &kgo.Record{Key: []byte(word), Value: strconv.AppendInt(nil, int64(t.store[word]), 10)}, nil)
	t.position = r.Offset + 1
	t.since++
	return t.processed(ctx, r)
}

// commit commits if a transaction is open.
func (t *task) commit(ctx context.Context) error {
	if t.session.State() != txnsession.StateInTransaction {
		return nil
	}
	offsets := map[string]map[int32]kgo.EpochOffset{t.input: {0: {Epoch: -1, Offset: t.position}}}
	// Unfenced, since the task is not a member of the group: its transactional ID
	// does the fencing.
	if err := t.session.SendOffsets(ctx, offsets, txnsession.Unfenced(t.app)); err != nil {
		return err
	}
	err := t.session.Commit(ctx)
	if txnsession.IsOutcomeUnknown(err) && ctx.Err() == nil {
		err = t.session.Commit(ctx)
	}
	if err == nil {
		t.since = 0
	}
	return err
}

// recoverFrom resumes the task after a failure, with the same session.
func (t *task) recoverFrom(ctx context.Context, cause error) error {
	switch t.session.State() {
	case txnsession.StateReady:
	case txnsession.StateInTransaction, txnsession.StateAbortableError:
		if err := t.session.Abort(ctx); err != nil {
			return errors.Join(cause, err)
		}
	default: // fenced, or the outcome is unknown: only a new task may continue
		return cause
	}
	select {
	case <-time.After(retryBackoff):
	case <-ctx.Done():
		return errors.Join(cause, ctx.Err())
	}
	at := t.position
	if err := t.restore(ctx); err != nil {
		return errors.Join(cause, err)
	}
	t.logf("task: %v at offset %d; aborted, restored the store and continued at offset %d", cause, at, t.position)
	return nil
}

// restore sets the store and the position to those of the last commit.
func (t *task) restore(ctx context.Context) error {
	changes, err := t.committed(ctx, t.changelog)
	if err != nil {
		return err
	}
	if t.store, err = replay(changes); err != nil {
		return err
	}
	offsets, err := kadm.NewClient(t.nc.KgoClient()).FetchOffsets(kadm.RequireStable(ctx), t.app)
	if err != nil && !errors.Is(err, kerr.GroupIDNotFound) { // nothing was committed yet
		return err
	}
	// A partition with an error has no offset. Starting from 0 would count its words twice.
	if err := offsets.Error(); err != nil {
		return err
	}
	t.position, t.since = 0, 0
	if o, ok := offsets.Lookup(t.input, 0); ok && o.At >= 0 {
		t.position = o.At
	}
	t.closeConsumer()
	t.consumer, err = kgo.NewClient(append(slices.Clip(t.brokers),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{t.input: {0: kgo.NewOffset().At(t.position)}}),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
	)...)
	return err
}

func (t *task) closeConsumer() {
	if t.consumer != nil {
		t.consumer.Close()
	}
}

// replay returns the store that a changelog describes.
func replay(changes []*kgo.Record) (map[string]int, error) {
	store := make(map[string]int)
	for _, r := range changes {
		n, err := strconv.Atoi(string(r.Value))
		if err != nil {
			return nil, fmt.Errorf("the count of %q: %w", r.Key, err)
		}
		store[string(r.Key)] = n
	}
	return store, nil
}
