package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"

	"github.com/twmb/franz-go/pkg/kgo"
)

// prove compares the topic, read by a plain kgo consumer, and the balances with the posted orders.
func (d *demo) prove(ctx context.Context) error {
	records, err := d.cluster.ReadResult(ctx, d.topic())
	if err != nil {
		return err
	}
	balances, err := d.readBalances(ctx)
	if err != nil {
		return err
	}
	total, err := compare(d.orders, records, balances)
	if err != nil {
		return fmt.Errorf("the result is wrong: %w", err)
	}
	d.logf("proof    exact: each of the %d orders is in Kafka once, and all %d balances match, %d cents in total", len(records), len(balances), total)
	return nil
}

func (d *demo) readBalances(ctx context.Context) (map[string]int64, error) {
	rows, err := d.db.QueryContext(ctx, d.sql("SELECT customer, cents FROM shop_balances"))
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	balances := make(map[string]int64)
	for rows.Next() {
		var customer string
		var cents int64
		if err := rows.Scan(&customer, &cents); err != nil {
			return nil, err
		}
		balances[customer] = cents
	}
	return balances, rows.Err()
}

func compare(orders []order, records []*kgo.Record, balances map[string]int64) (totalCents int64, _ error) {
	copies := make(map[order]int)
	for _, r := range records {
		var o order
		if err := json.Unmarshal(r.Value, &o); err != nil {
			return 0, err
		}
		copies[o]++
	}
	want := make(map[string]int64)
	for _, o := range orders {
		if copies[o] != 1 {
			return 0, fmt.Errorf("order %d is in Kafka %d times", o.ID, copies[o])
		}
		want[o.Customer] += o.Cents
		totalCents += o.Cents
	}
	if len(records) != len(orders) {
		return 0, fmt.Errorf("the topic has %d records for %d orders", len(records), len(orders))
	}
	if !maps.Equal(balances, want) {
		return 0, fmt.Errorf("the balances are %v instead of %v", balances, want)
	}
	return totalCents, nil
}
