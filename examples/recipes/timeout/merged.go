package timeout

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

const mergeGroup = "merge-orders"

var mergedTopics = []string{"orders", "payments"}

// RunMerged is Run for orders and payments that arrive in two topics.
func RunMerged(ctx context.Context, nc *netclient.Client) error {
	progress := &mergeProgress{admin: kadm.NewClient(nc.KgoClient())}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return runMerger(ctx, nc) })
	g.Go(func() error { return runLoops(ctx, nc, progress.check) })
	return g.Wait()
}

// mergeProgress follows the offsets of the merging loop. It is not safe for concurrent use.
type mergeProgress struct {
	admin       *kadm.Client
	mergedUntil time.Time          // what was in Kafka at this time is in order-events
	ends        kadm.ListedOffsets // the next goal of the group, or nil
	listedAt    time.Time          // when ends was requested
}

// check postpones a reminder until the group has merged everything that was in Kafka at the deadline.
func (m *mergeProgress) check(ctx context.Context, deadline time.Time) error {
	if m.mergedUntil.Before(deadline) {
		if err := m.update(ctx); err != nil {
			return txnloop.Retriable(err)
		}
	}
	if m.mergedUntil.Before(deadline) {
		return txnloop.Postpone(time.Second)
	}
	return nil
}

func (m *mergeProgress) update(ctx context.Context) error {
	if m.ends == nil { // keep a goal until it is reached, because a busy group is never at the current end
		now := time.Now()
		ends, err := m.admin.ListEndOffsets(ctx, mergedTopics...)
		if err := errors.Join(err, ends.Error()); err != nil {
			return err
		}
		m.ends, m.listedAt = ends, now
	}
	committed, err := m.admin.FetchOffsets(ctx, mergeGroup)
	if err := errors.Join(err, committed.Error()); err != nil {
		return err
	}
	for topic, partitions := range m.ends {
		for partition, end := range partitions {
			if max(committed[topic][partition].At, 0) < end.Offset {
				return nil
			}
		}
	}
	m.mergedUntil, m.ends = m.listedAt, nil
	return nil
}

// runMerger is the merging loop of the join recipe.
func runMerger(ctx context.Context, nc *netclient.Client) error {
	merge := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		if len(r.Key) == 0 || !json.Valid(r.Value) {
			tx.Reject(r, errors.New("the record needs an order's ID as its key, and JSON as its value"))
			return nil
		}
		side := event{Order: r.Value}
		if r.Topic == "payments" {
			side = event{Payment: r.Value}
		}
		return produce(ctx, tx, &kgo.Record{Topic: "order-events", Key: r.Key}, side)
	}
	merger, err := txnloop.New(nc, txnloop.ConsumerGroup(mergeGroup, mergedTopics), txnloop.Each(merge), txnloop.DeadLetters("bad-order-events"))
	if err != nil {
		return err
	}
	return merger.Run(ctx)
}
