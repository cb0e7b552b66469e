package state

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/netclient"
)

// follower applies new records as they arrive. It only makes a view quick: see [loader]. It has a kgo client of its
// own, because a fetch that waits for records holds up everything else on its connection.
type follower struct {
	partitions int
	onNotice   func(error) // gets the failures that kgo keeps retrying
	startedAt  time.Time
	cancel     context.CancelFunc
	applied    chan struct{} // gets a value after each poll, unless it has one
	done       chan struct{}
	err        error // why it has ended; read it after done
}

func startFollower(ctx context.Context, opts []kgo.Opt, topic string, c *contents, onNotice func(error)) *follower {
	ctx, cancel := context.WithCancel(ctx)
	offsets := c.consumerOffsets()
	f := &follower{
		partitions: len(offsets), onNotice: onNotice, startedAt: time.Now(), cancel: cancel,
		applied: make(chan struct{}, 1), done: make(chan struct{}),
	}
	go func() {
		defer close(f.done)
		f.err = f.follow(ctx, append(slices.Clip(opts), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: offsets})), c)
	}()
	return f
}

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

func (f *follower) hasLostData() bool {
	_, ok := errors.AsType[*kgo.ErrDataLoss](f.failure())
	return ok
}

// restartAfter keeps a follower that fails immediately from flooding the brokers with connections.
const restartAfter = 5 * time.Second

// needsRestart is false for a follower that has lost data, since only a new load helps then.
func (f *follower) needsRestart() bool {
	return f.failure() != nil && !f.hasLostData() && time.Since(f.startedAt) >= restartAfter
}

// failure returns nil while f runs, or if it is nil.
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

func (f *follower) stop() {
	if f != nil {
		f.cancel()
		<-f.done
	}
}

const readsAll = "a view reads all committed records of its topic"

// ownOptions are the options that a view sets itself, or cannot work with, and why.
var ownOptions = map[string]string{
	"kgo.SeedBrokers":          "a view reads from the netclient's cluster",
	"kgo.WithContext":          "a view runs within the context of Run",
	"kgo.WithDecompressor":     "a view loads its topic with kgo's own",
	"kgo.ConsumeTopics":        readsAll,
	"kgo.ConsumePartitions":    readsAll,
	"kgo.ConsumeRegex":         readsAll,
	"kgo.ConsumeExcludeTopics": readsAll,
	"kgo.ConsumeStartOffset":   readsAll,
	"kgo.ConsumeResetOffset":   readsAll,
	"kgo.FetchIsolationLevel":  readsAll,
	"kgo.KeepControlRecords":   readsAll,
}

// followerOpts returns all options of a follower's client but its partitions.
func followerOpts(nc *netclient.Client, opts []kgo.Opt) ([]kgo.Opt, error) {
	for i, o := range opts {
		switch o.(type) {
		case nil:
			return nil, invalidf("option %d is nil", i+1)
		case kgo.GroupOpt:
			return nil, invalidf("leave out %s: a view joins no group", transport.OptionName(o))
		case kgo.ProducerOpt:
			return nil, invalidf("leave out %s: a view writes nothing", transport.OptionName(o))
		}
		if name := transport.OptionName(o); ownOptions[name] != "" {
			return nil, invalidf("leave out %s: %s", name, ownOptions[name])
		}
	}
	opts, err := door.Of(nc).WithConsumerHooks(opts)
	if err == nil {
		opts = slices.Concat(transport.Settings(nc.KgoClient()), []kgo.Opt{
			kgo.FetchIsolationLevel(kgo.ReadCommitted()),
			kgo.KeepControlRecords(),                    // so that the position passes a marker at the log's end
			kgo.ConsumeResetOffset(kgo.NoResetOffset()), // a reset would skip tombstones
		}, opts)
		err = kgo.ValidateOpts(opts...)
	}
	if err != nil {
		return nil, invalidf("%w", err)
	}
	return opts, nil
}
