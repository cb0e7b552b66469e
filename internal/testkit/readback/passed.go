package readback

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Passed is how far a share group had come in a topic at some time. The zero value has passed nothing.
type Passed struct {
	at     time.Time
	starts map[int32]kadm.ShareOffset
}

// PassedBy returns how far a share group has come now. Kafka reports a start offset late, so the group may be further.
func PassedBy(ctx context.Context, cl *kgo.Client, group, topic string) (Passed, error) {
	ctx, cancel := context.WithTimeout(ctx, readTime)
	defer cancel()
	described, err := kadm.NewClient(cl).DescribeShareGroupOffsets(ctx, group)
	if err := cmp.Or(err, described.Error()); err != nil {
		return Passed{}, fmt.Errorf("reading the start offsets of %s: %w", group, err)
	}
	return Passed{at: time.Now(), starts: described[group].Offsets[topic]}, nil
}

// Includes reports whether the group had passed an offset.
func (p Passed) Includes(partition int32, offset int64) bool {
	start := p.starts[partition]
	return start.Err == nil && offset < start.StartOffset
}

// ShowsDrop reports whether the group had passed an input before its committed output was produced. A worker
// acknowledges an input only after its output, so Kafka must have dropped that input.
func (p Passed) ShowsDrop(partition int32, offset int64, output *kgo.Record) bool {
	return p.Includes(partition, offset) && output.Timestamp.After(p.at)
}
