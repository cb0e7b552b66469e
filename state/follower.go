package state

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// follower applies new records as they arrive. It only lowers the view's latency: the [loader] would read the same
// records at its next goal. It has a kgo client of its own, because a fetch that waits for records holds up everything
// else on its connection.
//
// kgo may send its first fetch before it has enabled all partitions. The others then wait once for kgo.FetchMaxWait.
type follower struct {
	partitions int         // how many partitions it consumes
	onNotice   func(error) // gets the failures that kgo keeps retrying
	startedAt  time.Time
	cancel     context.CancelFunc
	applied    chan struct{} // gets a value after each poll, unless it has one
	done       chan struct{} // is closed when the follower's goroutine has ended
	err        error         // why it has ended; read it only after done is closed
}

// startFollower starts a goroutine that consumes the topic from c's positions, and applies the records to c.
func startFollower(ctx context.Context, opts []kgo.Opt, topic string, c *contents, onNotice func(error)) *follower {
	ctx, cancel := context.WithCancel(ctx)
	offsets := c.consumerOffsets()
	f := &follower{
		partitions: len(offsets),
		onNotice:   onNotice,
		startedAt:  time.Now(),
		cancel:     cancel,
		applied:    make(chan struct{}, 1),
		done:       make(chan struct{}),
	}
	partitions := kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: offsets})
	go func() {
		defer close(f.done)
		f.err = f.follow(ctx, append(slices.Clip(opts), partitions), c)
	}()
	return f
}

// follow polls and applies records until ctx is done or a poll fails. It never returns nil.
func (f *follower) follow(ctx context.Context, opts []kgo.Opt, c *contents) error {
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for {
		fetches := cl.PollFetches(ctx)
		var errs []error
		fetches.EachError(func(topic string, _ int32, err error) {
			if ctx.Err() == nil && transport.IsPollNotice(topic, err) {
				f.onNotice(err) // a restart would give up the connections that still work
				return
			}
			errs = append(errs, err)
		})
		if len(errs) > 0 {
			return errors.Join(errs...)
		}
		fetches.EachPartition(func(p kgo.FetchTopicPartition) {
			if len(p.Records) > 0 {
				c.apply(p.Partition, p.Records, p.Records[len(p.Records)-1].Offset+1)
			}
		})
		select {
		case f.applied <- struct{}{}:
		default:
		}
	}
}

// hasLostData reports whether the follower has ended because the log was truncated below its position. f may be nil.
func (f *follower) hasLostData() bool {
	_, ok := errors.AsType[*kgo.ErrDataLoss](f.failure())
	return ok
}

// restartAfter keeps a follower that fails immediately from flooding the brokers with connections.
const restartAfter = 5 * time.Second

// needsRestart reports whether the follower has failed, and a new one is due. It is false for a follower that has lost
// data, since only a new load helps then. f may be nil.
func (f *follower) needsRestart() bool {
	return f.failure() != nil && !f.hasLostData() && time.Since(f.startedAt) >= restartAfter
}

// failure returns why the follower has ended. It returns nil while f runs, or if f is nil.
func (f *follower) failure() error {
	if f == nil {
		return nil
	}
	select {
	case <-f.done:
		return f.err
	default:
		return nil
	}
}

// stop ends the follower, and waits for its goroutine. f may be nil.
func (f *follower) stop() {
	if f != nil {
		f.cancel()
		<-f.done
	}
}
