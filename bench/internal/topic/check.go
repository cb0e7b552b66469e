package topic

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// AwaitMarkers waits until no partition has an open transaction. A commit returns before
// its markers are written.
func (t *Topic) AwaitMarkers(ctx context.Context) error {
	var reason error
	for pause := 5 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		_, err := t.stableEnds(ctx)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil {
			reason = err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return errors.Join(reason, ctx.Err())
		}
	}
}

// stableEnds returns the end offsets of the partitions that are not empty. It fails if a
// transaction is open.
func (t *Topic) stableEnds(ctx context.Context) (map[int32]int64, error) {
	stable, err := t.admin.ListCommittedOffsets(ctx, t.Name)
	if err := errors.Join(err, stable.Error()); err != nil {
		return nil, err
	}
	listed, err := t.admin.ListEndOffsets(ctx, t.Name)
	if err := errors.Join(err, listed.Error()); err != nil {
		return nil, err
	}
	if n := len(stable[t.Name]); n != t.partitions {
		return nil, fmt.Errorf("got offsets for only %d of %d partitions", n, t.partitions)
	}
	ends := make(map[int32]int64)
	for p, end := range listed[t.Name] {
		if at := stable[t.Name][p].Offset; at != end.Offset {
			return nil, fmt.Errorf("partition %d has an open transaction at offset %d", p, at)
		}
		if end.Offset > 0 {
			ends[p] = end.Offset
		}
	}
	return ends, nil
}

// Check reads the whole topic with read_committed. It fails unless no transaction is open
// and the record count matches exactly, with every record transactional and size bytes long.
func (t *Topic) Check(ctx context.Context, records, size int) error {
	return t.check(ctx, records, size, func(*kgo.Record) error { return nil })
}

// CheckOnce is Check for the copy of an input whose keys all differ. It also fails if a key occurs twice.
// The count alone would miss that, because a worker that commits a record twice also reports it twice.
func (t *Topic) CheckOnce(ctx context.Context, records, size int) error {
	seen := make(map[string]bool, records)
	return t.check(ctx, records, size, func(r *kgo.Record) error {
		if seen[string(r.Key)] {
			return fmt.Errorf("key %q was committed twice", r.Key)
		}
		seen[string(r.Key)] = true
		return nil
	})
}

func (t *Topic) check(ctx context.Context, records, size int, checkRecord func(*kgo.Record) error) error {
	found := 0
	err := t.read(ctx, func(r *kgo.Record) error {
		switch {
		case !r.Attrs.IsTransactional():
			return fmt.Errorf("offset %d of partition %d is in no transaction", r.Offset, r.Partition)
		case len(r.Value) != size:
			return fmt.Errorf("offset %d of partition %d has %d bytes, want %d", r.Offset, r.Partition, len(r.Value), size)
		}
		found++
		return checkRecord(r)
	})
	if err == nil && found != records {
		return fmt.Errorf("read %d committed records, want %d", found, records)
	}
	return err
}

// read visits every committed record. It fails if a transaction is open.
func (t *Topic) read(ctx context.Context, visit func(*kgo.Record) error) error {
	unread, err := t.stableEnds(ctx)
	if err != nil {
		return err
	}
	// The last offset of a partition may be a marker: without it the reader cannot see the end.
	reader, err := kgo.NewClient(kgo.SeedBrokers(t.brokers...), kgo.ConsumeTopics(t.Name),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords(), kgo.FetchMaxWait(100*time.Millisecond))
	if err != nil {
		return err
	}
	defer reader.Close()
	for len(unread) > 0 {
		fetches := reader.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		for r := range fetches.RecordsAll() {
			if r.Offset+1 == unread[r.Partition] {
				delete(unread, r.Partition)
			}
			if r.Attrs.IsControl() {
				continue
			}
			if err := visit(r); err != nil {
				return err
			}
		}
	}
	return nil
}
