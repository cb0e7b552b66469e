package examplekit

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/internal/wait"
)

// Patience is how long an example waits without progress before it fails. The library retries
// forever, so a run that cannot succeed would otherwise never end. It is longer than the 45 s for
// which a group keeps a killed member.
const Patience = 90 * time.Second

// Await polls until left returns 0. It fails if the count stays the same for [Patience]. what
// completes the message, as in "12 orders are not copied".
//
// left must query the cluster or the database. A worker's own count can stay short forever: the
// worker sends a commit and is killed before the response, and its successor skips those records.
func Await(ctx context.Context, what string, left func() (int64, error)) error {
	last, since := int64(0), time.Now()
	for {
		n, err := left()
		switch {
		case err != nil || n == 0:
			return err
		case n != last:
			last, since = n, time.Now()
		case time.Since(since) >= Patience:
			return fmt.Errorf("%d %s, and nothing has changed for %v", n, what, Patience)
		}
		if err := wait.SleepUnlessClosed(ctx, 50*time.Millisecond, nil); err != nil {
			return fmt.Errorf("%d %s: %w", n, what, err)
		}
	}
}

// AwaitConsumed waits until a consumer group has committed offsets beyond all records of a topic,
// which nobody writes to anymore.
func (c *Cluster) AwaitConsumed(ctx context.Context, group, topic string) error {
	records, err := c.ReadResult(ctx, topic)
	if err != nil {
		return err
	}
	return Await(ctx, "records are not consumed by group "+group, func() (left int64, _ error) {
		offsets, err := kadm.NewClient(c.cl).FetchOffsets(ctx, group)
		if err != nil && !errors.Is(err, kerr.GroupIDNotFound) && !kerr.IsRetriable(err) {
			return 0, err
		}
		for _, r := range records {
			if o, _ := offsets.Lookup(topic, r.Partition); o.At <= r.Offset {
				left++
			}
		}
		return left, nil
	})
}

// NeedKafka30 returns an error that explains why, unless the cluster can describe and list transactions.
func (c *Cluster) NeedKafka30(ctx context.Context, why string) error {
	has, err := readback.HasListTransactions(ctx, c.cl)
	if err == nil && !has {
		err = fmt.Errorf("this example needs Kafka 3.0 or later %s", why)
	}
	return err
}
