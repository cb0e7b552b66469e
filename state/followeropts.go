package state

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
	"github.com/ktxn/ktxn/netclient"
)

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
			return nil, invalidf("leave out %s: a view joins no group", kgocompat.OptionName(o))
		case kgo.ProducerOpt:
			return nil, invalidf("leave out %s: a view writes nothing", kgocompat.OptionName(o))
		}
		name, err := kgocompat.Identify(o)
		if err != nil {
			return nil, invalidf("%w", err)
		}
		if ownOptions[name] != "" {
			return nil, invalidf("leave out %s: %s", name, ownOptions[name])
		}
	}
	opts, err := door.Of(nc).WithConsumerHooks(opts)
	if err == nil {
		opts = slices.Concat(door.Of(nc).Settings(), []kgo.Opt{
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
