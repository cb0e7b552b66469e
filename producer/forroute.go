package producer

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
	"github.com/ktxn/ktxn/internal/txn/writer"
)

// routeOptions are the options that decide where a record goes.
var routeOptions = []string{"kgo.DefaultProduceTopic", "kgo.DefaultProduceTopicAlways", "kgo.RecordPartitioner"}

// checkRoute returns an error if opts would send a record elsewhere than the producer does. Reading options takes a
// kgo client, so it skips the options that it has accepted last, and those whose names show that they do not matter.
func (a *attached) checkRoute(opts []kgo.ProducerOpt) error {
	isLookup := len(opts) == 0 && a.isCallersOwn()
	if isLookup || a.hasAccepted(opts) {
		return nil
	}
	if !kgocompat.MayContain(opts, routeOptions...) {
		return a.compareRoute(writer.SourceOptions{})
	}
	set, err := readOptionsOfNew(opts)
	if err != nil {
		return err
	}
	if err := a.compareRoute(set.source); err != nil {
		return err
	}
	a.accept(opts)
	return nil
}

// isCallersOwn reports whether an earlier call of For was the caller's own, and not an unrelated request's.
func (a *attached) isCallersOwn() bool {
	session := door.Of(a.producer.session)
	last := a.handle.Load()
	isSameDo := last != nil && last.src.Request == session.Request()
	return isSameDo || !session.IsPooled()
}

func (a *attached) compareRoute(wanted writer.SourceOptions) error {
	const differs = "it differs from that of the session's first call of For; pass the same options to every call, "
	used := a.producer.src.Options()
	if wanted.Topic != used.Topic || wanted.TopicAlways != used.TopicAlways {
		return &OptionError{"DefaultProduceTopic", differs + "and set the Topic of each record"}
	}
	if !kgocompat.SameType(cmp.Or(wanted.Partitioner, unsetPartitioner), used.Partitioner) {
		return &OptionError{"RecordPartitioner", differs + "or use another pool"}
	}
	return nil
}

func (a *attached) accept(opts []kgo.ProducerOpt) {
	if len(opts) > 0 {
		a.accepted.Store(new(slices.Clone(opts)))
	}
}

func (a *attached) hasAccepted(opts []kgo.ProducerOpt) bool {
	accepted := a.accepted.Load()
	isSame := func(a, b kgo.ProducerOpt) bool { return kgocompat.SameProducerOpt(a, b) }
	return accepted != nil && slices.EqualFunc(*accepted, opts, isSame)
}
