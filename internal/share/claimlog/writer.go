package claimlog

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// write appends a record outside of any transaction. It retries until ctx is done, unless the error needs a person.
// No such record does harm if it is written twice.
func (l *Log) write(ctx context.Context, value []byte) error {
	w, err := l.openWriter()
	if err != nil {
		return err
	}
	return l.atLeader(ctx, "writing", func(int32) (isRetried bool, err error) {
		err = l.tc.RetryLogin(l.produce(ctx, w, value))
		return isTransient(err) && ctx.Err() == nil, err
	})
}

var errUnacknowledged = errors.New("the brokers have not acknowledged it; check the leader and the in-sync replicas of the claim log")

// produce is ProduceSync, which ignores ctx while a request is in flight. It logs a long wait, because kgo retries
// forever and says nothing.
func (l *Log) produce(ctx context.Context, w *kgo.Client, value []byte) error {
	written := make(chan error, 1)
	w.Produce(ctx, &kgo.Record{Value: value}, func(_ *kgo.Record, err error) { written <- err })
	waiting := transport.NewWaitLog(l.tc.Logger(), "a write to the claim log")
	for {
		select {
		case err := <-written:
			waiting.Over()
			return err
		case <-time.After(transport.LongWait):
			waiting.Failed(errUnacknowledged, "topic", l.topic)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// writeAndRead is write, and then reads the record back into the view.
func (l *Log) writeAndRead(ctx context.Context, r Record) error {
	if err := l.write(ctx, r.Encode()); err != nil {
		return err
	}
	return l.ReadToEnd(ctx)
}

// isTransient reports whether a write may succeed later. kgo retries most failures itself, but gives up if a
// connection is cut before its first response, or if a broker does not know the topic yet.
func isTransient(err error) bool {
	if code, isFromBroker := errors.AsType[*kerr.Error](err); isFromBroker {
		return code.Retriable || errors.Is(code, kerr.UnknownServerError)
	}
	return err != nil && !errors.Is(err, kgo.ErrClientClosed)
}

// openWriter returns the kgo client for write. The first call creates it, and it lasts until the log or the
// netclient is closed.
func (l *Log) openWriter() (*kgo.Client, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closing.Err() != nil {
		return nil, kgo.ErrClientClosed
	}
	if l.writer != nil {
		return l.writer, nil
	}
	// With client metrics, Close would wait a second for a broker that is unreachable, and so outlast the consumer's.
	w, err := kgo.NewClient(append(l.tc.Settings(),
		kgo.DisableIdempotentWrite(), kgo.DisableClientMetrics(), kgo.ProducerLinger(0), kgo.DefaultProduceTopic(l.topic))...)
	if err != nil {
		return nil, err
	}
	l.writer = w
	l.background.Go(func() {
		defer w.Close()
		select {
		case <-l.closing.Done():
		case <-l.tc.Done():
		}
	})
	return w, nil
}
