//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
)

// patience is how long the output may stand still once the faults have ended.
const patience = 2 * time.Minute

// orderOf returns the order of a bill, or of a dead letter, which has only a key.
func orderOf(r *kgo.Record) string {
	if len(r.Value) == 0 {
		return string(r.Key)
	}
	return string(r.Value)
}

// awaitOutput waits until each order has a bill or a dead letter.
func awaitOutput(ctx context.Context, c *kafkatest.Cluster, orders []string) error {
	cl, err := kgo.NewClient(append(c.Opts(), kgo.ConsumeTopics("bills", "bad-orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
	if err != nil {
		return err
	}
	defer cl.Close()
	counts := make(map[string]int)
	for len(counts) < len(orders) {
		poll, cancel := context.WithTimeout(ctx, patience)
		fetches := cl.PollFetches(poll)
		hasEnded := poll.Err() != nil
		cancel()
		if hasEnded {
			return errors.Join(errors.New("the output stands still"), compare(orders, counts))
		}
		for r := range fetches.RecordsAll() {
			counts[orderOf(r)]++
		}
	}
	return nil
}

// checkOutput reads the output to its end, which no open transaction may hide, and returns the bills.
func checkOutput(ctx context.Context, c *kafkatest.Cluster, orders []string) ([]*kgo.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	topics := []string{"bills", "bad-orders"}
	for _, topic := range topics {
		if err := readback.AwaitEnded(ctx, c.Opts(), topic); err != nil {
			return nil, fmt.Errorf("a transaction is still open in %s: %w", topic, err)
		}
	}
	byTopic, err := readback.CommittedByTopic(ctx, c.Opts(), topics...)
	if err != nil {
		return nil, err
	}
	counts := make(map[string]int)
	for _, records := range byTopic {
		for _, r := range records {
			counts[orderOf(r)]++
		}
	}
	return byTopic["bills"], compare(orders, counts)
}

func compare(orders []string, counts map[string]int) error {
	var missing, repeated []string
	for _, order := range orders {
		if n := counts[order]; n == 0 {
			missing = append(missing, order)
		} else if n > 1 {
			repeated = append(repeated, order)
		}
	}
	if len(missing) == 0 && len(repeated) == 0 && len(counts) == len(orders) {
		return nil
	}
	some := func(orders []string) []string { return orders[:min(5, len(orders))] }
	return fmt.Errorf("%d values for %d orders: %d are missing, such as %q, and %d are repeated, such as %q",
		len(counts), len(orders), len(missing), some(missing), len(repeated), some(repeated))
}
