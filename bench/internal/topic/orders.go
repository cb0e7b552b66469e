package topic

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// CreateCompacted is Create for a compacted topic, which rejects records without a key.
func CreateCompacted(ctx context.Context, brokers []string, partitions int) (*Topic, error) {
	configs := map[string]*string{"cleanup.policy": new("compact")}
	return CreateWith(brokers, partitions, func(t *Topic) error { return t.create(ctx, defaultReplicas, configs) })
}

// Ledger is a topic of orders and a topic of payments, and what they should contain.
// Each key ends with a dash and the order's number.
type Ledger struct {
	Orders, Payments *Topic
	Records          int // in both topics together
	Size             int // of a value
	IsTransactional  bool
}

// AwaitMarkers waits until neither topic has an open transaction.
func (l *Ledger) AwaitMarkers(ctx context.Context) error {
	if err := l.Orders.AwaitMarkers(ctx); err != nil {
		return err
	}
	return l.Payments.AwaitMarkers(ctx)
}

// Check reads both topics with read_committed. It fails unless the record count matches exactly,
// and each order is there once, with one payment.
func (l *Ledger) Check(ctx context.Context) error {
	orders, err := l.readNumbers(ctx, l.Orders)
	if err != nil {
		return err
	}
	payments, err := l.readNumbers(ctx, l.Payments)
	if err != nil {
		return err
	}
	if found := len(orders) + len(payments); found != l.Records {
		return fmt.Errorf("read %d committed records, want %d", found, l.Records)
	}
	if !maps.Equal(orders, payments) {
		return errors.New("an order or a payment was committed alone")
	}
	return nil
}

func (l *Ledger) readNumbers(ctx context.Context, t *Topic) (map[string]bool, error) {
	numbers := make(map[string]bool)
	err := t.read(ctx, func(r *kgo.Record) error {
		_, number, _ := strings.Cut(string(r.Key), "-")
		switch {
		case numbers[number]:
			return fmt.Errorf("%s was committed twice", r.Key)
		case l.IsTransactional && !r.Attrs.IsTransactional():
			return fmt.Errorf("%s is in no transaction", r.Key)
		case len(r.Value) != l.Size:
			return fmt.Errorf("%s has %d bytes, want %d", r.Key, len(r.Value), l.Size)
		}
		numbers[number] = true
		return nil
	})
	return numbers, err
}
