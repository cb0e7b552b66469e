package dlq

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// Latest finds the latest committed records of some keys in a compacted topic. It reads all partitions,
// because a key moves when its topic gains some. Its memory depends only on the keys that it watches.
type Latest struct {
	tc    *transport.Client
	topic string
	keys  map[digest]*keyState
	read  map[int32]int64 // the next offset of each partition
}

type digest = [sha256.Size]byte

type keyState struct {
	last       []sighting // one for each partition that has the key
	isReplaced bool
}

// sighting is the last record that was read for a key in one partition.
type sighting struct {
	Place

	millis int64
	value  digest
}

// NewLatest returns a Latest that watches no key yet.
func NewLatest(tc *transport.Client, topic string) *Latest {
	return &Latest{tc, topic, make(map[digest]*keyState), make(map[int32]int64)}
}

// Watch adds a key, and reports whether there is room for more. It must not be called after CatchUp.
func (t *Latest) Watch(key []byte) bool {
	const maxKeys = 200_000
	t.keys[sha256.Sum256(key)] = new(keyState)
	return len(t.keys) < maxKeys
}

// Watches reports whether Watch was called with a key.
func (t *Latest) Watches(key []byte) bool { return t.keys[sha256.Sum256(key)] != nil }

// ErrHeld is returned by CatchUp and FindCopies if a transaction stays open.
var ErrHeld = errors.New("an open transaction may hide newer records")

// CatchUp reads everything that was written before the call. It waits a while for open transactions.
func (t *Latest) CatchUp(ctx context.Context) error {
	s, err := settledSnapshot(ctx, t.tc, t.topic)
	if err != nil {
		return err
	}
	for i, p := range s.Partitions {
		partition := int32(i)
		if err := s.Read(ctx, partition, max(p.Start, t.read[partition]), t.see); err != nil {
			return err
		}
		t.read[partition] = p.End
	}
	return nil
}

// settledSnapshot returns a snapshot in which no open transaction hides what was written before the call.
func settledSnapshot(ctx context.Context, tc *transport.Client, topic string) (*query.Snapshot, error) {
	const patience = 10 * time.Second
	written := make(map[int]int64) // the first high watermarks; a busy writer always has a later transaction open
	for began := time.Now(); ; {
		s, err := query.TakeSnapshot(ctx, tc, topic)
		if err != nil {
			return nil, err
		}
		held := -1
		for i, p := range s.Partitions {
			if _, ok := written[i]; !ok {
				written[i] = p.HighWatermark
			}
			if p.End < written[i] {
				held = i
			}
		}
		switch {
		case held < 0:
			return s, nil
		case time.Since(began) > patience:
			return nil, fmt.Errorf("%w in partition %d of topic %q", ErrHeld, held, topic)
		case !wait.Sleep(ctx, 100*time.Millisecond):
			return nil, context.Cause(ctx)
		}
	}
}

// see updates the sightings of the watched keys with records, which must be in log order.
func (t *Latest) see(records []*kgo.Record, _ int64) error {
	for _, r := range records {
		if key := t.keys[sha256.Sum256(r.Key)]; key != nil && r.Key != nil {
			key.last = slices.DeleteFunc(key.last, func(s sighting) bool { return s.Partition == r.Partition })
			key.last = append(key.last, sighting{Place{r.Partition, r.Offset}, r.Timestamp.UnixMilli(), sha256.Sum256(r.Value)})
		}
	}
	return nil
}

// OutdatedError says why a letter is no longer the latest record of its key.
type OutdatedError string

func (e OutdatedError) Error() string { return string(e) }

// Replace returns nil if the source of l is the latest record of its key, which must be watched. From then
// on, it counts that record as replaced by the replay.
func (t *Latest) Replace(l Letter) error {
	key := t.keys[sha256.Sum256(l.Key)]
	if key.isReplaced {
		return OutdatedError("the latest record of its key is replayed for another dead letter")
	}
	at := slices.IndexFunc(key.last, func(s sighting) bool { return s.Partition == l.SourcePartition })
	if at < 0 || key.last[at].Offset < l.SourceOffset { // compaction removes a tombstone too
		return OutdatedError("its record is no longer in " + t.topic + ", so its key may have been deleted")
	}
	source := key.last[at]
	home := PartitionOf(l.Key, len(t.read))
	for _, s := range key.last {
		isNewer := s.Offset > l.SourceOffset
		if s.Partition != source.Partition { // offsets cannot order these
			conflictsAtSameTime := s.millis == source.millis && s.value != source.value
			isNewer = s.Partition == home || s.millis > source.millis || conflictsAtSameTime
		}
		if isNewer {
			return OutdatedError(fmt.Sprintf("its key has a newer record at %s/%d/%d", t.topic, s.Partition, s.Offset))
		}
	}
	if source.value != sha256.Sum256(l.Value) {
		return fmt.Errorf("it would overwrite a different value at %s/%d/%d; either the topic was recreated, or the dead letter was serialized again, as Spring Kafka does", t.topic, source.Partition, source.Offset)
	}
	key.isReplaced = true
	return nil
}
