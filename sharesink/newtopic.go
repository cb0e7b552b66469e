package sharesink

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// patientProducer keeps the first records for a topic waiting until its client can request the topic's partitions.
//
// kgo fails those records once its Metadata requests have failed for MetadataMinAge because of TLS or SASL. Suppose
// that a token service is down for a minute, and a task that receives its input on open connections produces for
// the first time. If its Put returned the error of the promise, the worker would reject a batch of good records.
// Repeating the Put instead was rejected, because a task may return an error that no longer wraps the promise's.
//
// The waiting records keep their order. Only a record that is produced in the instant in which kgo fails them can
// overtake them.
type patientProducer struct {
	cl       *kgo.Client
	log      kgo.Logger
	group    string
	warnings transport.Warnings

	// waiting has a value for each record of a new topic until its final result, and is as large as kgo's buffer.
	// That buffer empties whenever kgo fails the records. Without this limit, a Produce that is blocked on it would
	// then overtake them, and each failure would admit another buffer of records.
	waiting chan struct{}

	// lastRetry is closed when the record that failed last is buffered again. Only promises use the field, and
	// kgo calls them one at a time.
	lastRetry chan struct{}
}

func newPatientProducer(cl *kgo.Client, maxBuffered int64, log kgo.Logger, group string) *patientProducer {
	return &patientProducer{cl: cl, log: log, group: group, waiting: make(chan struct{}, maxBuffered)}
}

// produce is like kgo's Produce. For a new topic, it first waits for room in p.waiting.
func (p *patientProducer) produce(ctx context.Context, rec *kgo.Record, promise func(*kgo.Record, error)) {
	if !p.isNewTopic(rec.Topic) {
		p.cl.Produce(ctx, rec, promise)
		return
	}
	select {
	case p.waiting <- struct{}{}:
		p.attempt(ctx, rec, func(rec *kgo.Record, err error) {
			<-p.waiting
			promise(rec, err)
		})
	case <-ctx.Done():
		p.cl.Produce(ctx, rec, promise) // kgo fails the record, and calls the promise in turn with the others
	}
}

// attempt produces rec, and retries it if its topic is still new and the lookup fails.
func (p *patientProducer) attempt(ctx context.Context, rec *kgo.Record, promise func(*kgo.Record, error)) {
	if !p.isNewTopic(rec.Topic) {
		p.cl.Produce(ctx, rec, promise)
		return
	}
	p.cl.Produce(ctx, rec, func(rec *kgo.Record, err error) {
		isCanceled := ctx.Err() != nil || rec.Context.Err() != nil
		if isCanceled || !isLookupFailure(err) {
			promise(rec, err)
			return
		}
		p.retry(ctx, rec, promise, err)
	})
}

// isNewTopic reports whether a topic may exist, and kgo has no metadata for it yet.
func (p *patientProducer) isNewTopic(topic string) bool {
	leader, _, err := p.cl.PartitionLeader(topic, 0)
	return leader < 0 && err == nil && request.IsValidTopic(topic)
}

// isLookupFailure reports whether a record for a new topic has failed because its Metadata request could not be
// sent. It rules out the other causes, because the error of a token provider can have any type.
func isLookupFailure(err error) bool {
	if _, isKafkas := errors.AsType[*kerr.Error](err); isKafkas {
		return transport.IsHandshakeError(err)
	}
	return err != nil && !errors.Is(err, kgo.ErrClientClosed)
}

// retry produces rec again, after the records that have failed before it. It needs no backoff, because kgo paces
// its Metadata requests. It uses a goroutine, because a promise that waits for room in the buffer would deadlock.
func (p *patientProducer) retry(ctx context.Context, rec *kgo.Record, promise func(*kgo.Record, error), cause error) {
	const msg = "unable to look up an output topic; its records wait"
	p.log.Log(p.warnings.Level(msg), msg, "group", p.group, "topic", rec.Topic, "err", cause)
	previous := p.lastRetry
	buffered := make(chan struct{})
	p.lastRetry = buffered
	go func() {
		defer close(buffered)
		if previous != nil {
			<-previous
		}
		p.attempt(ctx, rec, promise)
	}()
}
