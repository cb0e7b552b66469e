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

// acceptedOptions are the options of a call of For that fit the producer.
type acceptedOptions struct {
	opts         []kgo.ProducerOpt
	partitioners *writer.Partitioners // nil if the producer's own are right
}

// route returns the partitioners for a call with opts, or nil if the producer's own are right. Two partitioners of one
// type may wrap different functions, which cannot be compared, so each call gets its own. It fails if opts would send
// a record elsewhere for another reason.
//
// Reading options takes a kgo client, so route skips the options that it has accepted last, and those whose names show
// that they do not matter.
func (a *attached) route(opts []kgo.ProducerOpt) (*writer.Partitioners, error) {
	if len(opts) == 0 {
		return a.lookUp()
	}
	if last := a.accepted.Load(); last != nil && slices.EqualFunc(last.opts, opts, isSameOpt) {
		return last.partitioners, nil
	}
	if !kgocompat.MayContain(opts, routeOptions...) {
		return nil, a.compareRoute(writer.SourceOptions{})
	}
	set, err := readOptionsOfNew(opts)
	if err != nil {
		return nil, err
	}
	if err := a.compareRoute(set.source); err != nil {
		return nil, err
	}
	var own *writer.Partitioners
	if !kgocompat.SameType(set.source.Partitioner, unsetPartitioner) {
		own = writer.NewPartitioners(set.source.Partitioner)
	}
	a.accept(opts, own)
	return own, nil
}

// lookUp is route for a call without options. That continues the caller's own earlier call of For, but must not inherit
// the route of an unrelated request.
func (a *attached) lookUp() (*writer.Partitioners, error) {
	isOtherBorrower := a.loan.Load() != door.Of(a.producer.session).Loan()
	if isOtherBorrower {
		return nil, a.compareRoute(writer.SourceOptions{})
	}
	return cmp.Or(a.handle.Load(), a.producer).src.Partitioners, nil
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

func (a *attached) accept(opts []kgo.ProducerOpt, own *writer.Partitioners) {
	if len(opts) > 0 {
		a.accepted.Store(&acceptedOptions{slices.Clone(opts), own})
	}
}

func isSameOpt(a, b kgo.ProducerOpt) bool { return kgocompat.SameProducerOpt(a, b) }
