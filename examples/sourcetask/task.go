package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// sourceName is the key of the source's offsets: a task may read several.
const sourceName = "thermometer"

// position is a source offset, the value stored under that key.
type position struct {
	Line int `json:"line"` // the next to read
}

// task copies one source.
type task struct {
	brokers       []kgo.Opt // connection options
	id            string    // the transactional ID, the same for each task that reads this source
	source        []string
	batch         int    // lines in a transaction
	data, offsets string // topics

	// committed returns the committed records of a topic, in order.
	committed func(ctx context.Context, topic string) ([]*kgo.Record, error)
	// written, if set, is called before each commit; the example kills a task there.
	written func(ctx context.Context, from, to int) error

	session  *txnsession.Session
	producer *producer.Producer
}

// run copies the rest of the source. It returns the half-open range of lines that it
// committed.
func (t *task) run(ctx context.Context) (from, to int, err error) {
	nc, err := netclient.New(t.brokers...)
	if err != nil {
		return 0, 0, err
	}
	defer nc.Close()
	if t.session, err = txnsession.New(nc, t.id); err != nil {
		return 0, 0, err
	}
	if t.producer, err = producer.New(t.session); err != nil {
		return 0, 0, err
	}
	// Initialize comes before the offsets are read. It aborts the transaction that
	// the task before this one may have left open, and keeps that task from
	// committing another one: from here on the offsets do not change.
	if err := t.session.Initialize(ctx); err != nil {
		return 0, 0, err
	}
	if from, err = t.position(ctx); err != nil {
		return 0, 0, err
	}
	for to = from; to < len(t.source); {
		next := min(to+t.batch, len(t.source))
		if err := t.copy(ctx, to, next); err != nil {
			return from, to, err
		}
		to = next
	}
	return from, to, errors.Join(t.producer.Close(ctx), t.session.Close(ctx))
}

// position reads where the last committed transaction ended.
func (t *task) position(ctx context.Context) (int, error) {
	records, err := t.committed(ctx, t.offsets)
	if err != nil {
		return 0, err
	}
	var p position
	for _, r := range records { // the last one counts
		if string(r.Key) != sourceName {
			continue
		}
		if err := json.Unmarshal(r.Value, &p); err != nil {
			return 0, fmt.Errorf("decoding a source offset: %w", err)
		}
	}
	return p.Line, nil
}

// copy copies lines and their offset in one transaction. A failure stops the task. Whatever
// the transaction's outcome, the next task rereads the position.
func (t *task) copy(ctx context.Context, from, to int) error {
	if err := t.session.Begin(ctx); err != nil {
		return err
	}
	for _, line := range t.source[from:to] {
		t.producer.Produce(ctx, &kgo.Record{Topic: t.data, Value: []byte(line)}, nil)
	}
	value, err := json.Marshal(position{to})
	if err != nil {
		return err
	}
	t.producer.Produce(ctx, &kgo.Record{Topic: t.offsets, Key: []byte(sourceName), Value: value}, nil)
	if t.written != nil {
		if err := t.written(ctx, from, to); err != nil {
			return err
		}
	}
	err = t.session.Commit(ctx)
	if txnsession.IsOutcomeUnknown(err) && ctx.Err() == nil {
		err = t.session.Commit(ctx)
	}
	return err
}
