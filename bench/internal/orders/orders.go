// Package orders gives the workers of ktxn and kgo the same records for a Publish job.
package orders

import (
	"context"
	"errors"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// Writer passes the two records of each order to write. Their keys are order-N and payment-N,
// so their partitions are independent.
func Writer(job worker.Job, write func(context.Context, ...*kgo.Record) error) worker.OrderWriter {
	return func(ctx context.Context, o worker.Order) error {
		order := &kgo.Record{Topic: job.Topic, Key: key("order-", o.Number), Value: o.Value}
		payment := &kgo.Record{Topic: job.Payments, Value: o.Payment}
		if o.IsInvalid {
			return expectRejection(write(ctx, order, payment))
		}
		payment.Key = key("payment-", o.Number)
		return write(ctx, order, payment)
	}
}

func key(prefix string, number int64) []byte {
	b := make([]byte, 0, 16)
	b = append(b, prefix...)
	return strconv.AppendInt(b, number, 10)
}

func expectRejection(err error) error {
	if err == nil {
		return errors.New("a payment without a key was committed")
	}
	if errors.Is(err, kerr.InvalidRecord) {
		return nil
	}
	return err
}
