package calltest_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// runWriter writes a few batches. After an error, a new process takes over, and does not retry the batch.
func (r *redos) runWriter(prefix string) {
	p := r.newPreparer(prefix)
	for range 2 + r.intN(3) {
		b := r.store.newBatch("batch")
		if !p.did("wrote "+b.name, p.write(b)) {
			p.kill()
			testkit.Pause(pick(r.dice, 0, time.Second, pastTimeout))
			p = r.newPreparer(prefix)
		}
	}
	if r.oneIn(2) {
		p.kill()
	}
}

func (p *preparer) write(b *storedBatch) error {
	r := p.r
	text, err := p.prepare(func(ctx context.Context, s *txnsession.Session) error { return p.produce(ctx, s, b) })
	if err != nil {
		return err
	}
	if !p.reaches("saving a batch") {
		return errDied
	}
	if r.errs("decide against a prepared transaction", 6) {
		return p.abort(text)
	}
	r.save(b, nil, text)
	if !p.reaches("the writer's next batch") {
		return errDied
	}
	if p.usesPool || r.oneIn(2) {
		return nil // the pool waits for the committers, and a new session takes over
	}
	testkit.Pause(pick(r.dice, 0, time.Second, pastTimeout))
	err = p.session.Commit(p.ctx())
	if txnsession.IsNotCommitted(err) {
		return errors.Join(err, p.session.Abort(p.ctx()))
	}
	return err
}

// save replaces the batch's text if that is still old. The committers may find the new one late, or too late.
func (r *redos) save(b *storedBatch, old, next *savedText) bool {
	if !r.isCalm.Load() {
		next.visible = time.Now().Add(pick(r.dice, 0, 8*time.Second, pastTimeout))
	}
	isSwapped := r.store.swap(b, old, next)
	r.tell(fmt.Sprint("saving ", b.name, " as ", next.text, ": ", isSwapped))
	return isSwapped
}

// produce writes the batch in several requests, between which other producers write.
func (p *preparer) produce(ctx context.Context, s *txnsession.Session, b *storedBatch) error {
	r := p.r
	out, err := producer.For(s, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		return err
	}
	next := make(map[string]int64) // the offset behind the batch's last record in each partition
	for request := range 1 + r.intN(3) {
		if request > 0 && !p.reaches("the rest of a batch") {
			return errDied
		}
		var records []*kgo.Record
		for range 1 + r.intN(4) {
			records = append(records, r.newRecord(b))
		}
		if err := out.ProduceSync(ctx, records...).FirstErr(); err != nil {
			return err
		}
		for _, record := range records {
			offset, isKnown := next[partitionOf(record)]
			b.hasGaps = b.hasGaps || isKnown && record.Offset > offset
			next[partitionOf(record)] = record.Offset + 1
		}
		if r.oneIn(2) {
			r.writeAsNeighbor(records[0].Topic, records[0].Partition)
		}
	}
	return nil
}

// newRecord returns the batch's next record. Its first header names the batch.
func (r *redos) newRecord(b *storedBatch) *kgo.Record {
	return r.newRecordIn(b, pick(r.dice, topics...), int32(r.intN(r.partitions)))
}

func (r *redos) newRecordIn(b *storedBatch, topic string, partition int32) *kgo.Record {
	field := func() []byte { return pick(r.dice, nil, []byte{}, fmt.Append(nil, r.intN(1000))) }
	record := &kgo.Record{
		Topic: topic, Partition: partition, Key: field(), Value: field(), Timestamp: time.Now().Add(-r.upTo(time.Hour)),
		Headers: []kgo.RecordHeader{{Key: "batch", Value: []byte(b.name)}},
	}
	for range r.intN(3) {
		record.Headers = append(record.Headers, kgo.RecordHeader{Key: "extra", Value: field()})
	}
	b.want.add(record)
	return record
}

func (r *redos) writeAsNeighbor(topic string, partition int32) {
	b := r.store.newBatch("neighbor")
	b.isNeighbor = true
	assert.NoError(r, r.neighbor.ProduceSync(r.Context(), r.newRecordIn(b, topic, partition)).FirstErr())
}
