package claimlog

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// write appends a record outside of any transaction. It retries until ctx is done, unless the error needs a person.
// No such record does harm if it is written twice.
func (l *Log) write(ctx context.Context, value []byte) error {
	w, err := l.openWriter()
	if err != nil {
		return err
	}
	return l.atLeader(ctx, "writing", func(int32) (isRetried bool, err error) {
		// Not ProduceSync, which ignores ctx while a request is in flight.
		written := make(chan error, 1)
		w.Produce(ctx, &kgo.Record{Value: value}, func(_ *kgo.Record, err error) { written <- err })
		select {
		case err = <-written:
		case <-ctx.Done():
			return false, context.Cause(ctx)
		}
		err = l.tc.RetryLogin(err)
		return isTransient(err), err
	})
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
