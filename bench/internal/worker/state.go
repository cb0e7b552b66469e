package worker

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
)

// Counter is a Client that can count the records of each key.
type Counter interface {
	// Count is like [Copier.Copy], in the group [Job.Group]. It writes the counts to the changelog
	// [Job.Topic], each as a [CountCodec] does. For a Follow job, the changelog is [Job.Changelog],
	// and [Job.Topic] gets a copy of each record.
	Count(ctx context.Context, job Job, m *Meter) error
}

// Restorer is a Client that can read the changelog of a Fill job.
type Restorer interface {
	// Restore returns the number of keys that it has found. It passes the part that counts to timed, once.
	Restore(ctx context.Context, job Job, timed func(func() error) error) (keys int, err error)
}

// Holder is a Client that can hold values in memory.
type Holder interface {
	// NewTable returns an empty table.
	NewTable() Table
}

// Table has a value for each key.
type Table interface {
	// Put copies its arguments.
	Put(key, value []byte)
	// Len returns the number of keys.
	Len() int
}

const countSize = 8

// CountCodec stores a count as Kafka's LongSerializer does.
type CountCodec struct{}

// Encode never fails.
func (CountCodec) Encode(n int64) ([]byte, error) {
	return binary.BigEndian.AppendUint64(make([]byte, 0, countSize), uint64(n)), nil
}

// Decode fails unless data has the size of a count.
func (CountCodec) Decode(data []byte) (int64, error) {
	if len(data) != countSize {
		return 0, fmt.Errorf("a count has %d bytes, want %d", len(data), countSize)
	}
	return int64(binary.BigEndian.Uint64(data)), nil
}

func (w *worker) fill(ctx context.Context, job Job) (Sample, error) {
	if err := w.runLoop(ctx, job, nil); err != nil {
		return Sample{}, err
	}
	if err := w.loop.awaitRecords(job.Backlog); err != nil {
		return Sample{}, err
	}
	records, err := w.stopLoop()
	return Sample{Records: records}, err
}

func (w *worker) restore(ctx context.Context, job Job) (sample Sample, _ error) {
	restorer, ok := w.client.(Restorer)
	if !ok {
		return Sample{}, errors.New("this client cannot restore a table")
	}
	ctx, cancel := context.WithTimeout(ctx, loopTimeout)
	defer cancel()
	keys, err := restorer.Restore(ctx, job, func(timed func() error) (err error) {
		sample, err = measure(job, timed)
		return err
	})
	if err == nil && keys != job.Keys {
		err = fmt.Errorf("restored %d keys, want %d", keys, job.Keys)
	}
	sample.Units = cmp.Or(job.Markers, keys)
	return sample, err
}

// heldKeySize is unfavorable to ktxn: with the count and its header, the allocator rounds 34 bytes up to 48.
const heldKeySize = 10

func (w *worker) hold(job Job) (Sample, error) {
	holder, ok := w.client.(Holder)
	if !ok {
		return Sample{}, errors.New("this client has no table")
	}
	before, table := liveBytes(), holder.NewTable()
	key, value := make([]byte, heldKeySize), make([]byte, countSize)
	for i := range job.Keys {
		binary.BigEndian.PutUint64(key, uint64(i))
		table.Put(key, value)
	}
	used := liveBytes() - before
	if n := table.Len(); n != job.Keys { // also keeps the table reachable until here
		return Sample{}, fmt.Errorf("the table has %d keys, want %d", n, job.Keys)
	}
	return Sample{Units: job.Keys, Memory: used/job.Keys - heldKeySize - countSize}, nil
}
