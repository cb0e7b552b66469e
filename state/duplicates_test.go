package state_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// docs/recipes/drop-duplicates.md shows dropDuplicates.

func dropDuplicates(ctx context.Context, nc *netclient.Client) error {
	seen := state.NewTable("payments-seen", state.Bytes(), state.ExpireAfter(24*time.Hour))
	if err := seen.CreateChangelog(ctx, nc, "payments"); err != nil {
		return err
	}
	forward := func(ctx context.Context, tx *txnloop.Tx, payment *kgo.Record) error {
		switch _, isDuplicate, err := seen.Get(tx, payment); {
		case errors.Is(err, state.ErrNoKey):
			tx.Reject(payment, err)
			return nil
		case err != nil:
			return err
		case isDuplicate:
			return nil
		}
		tx.Produce(ctx, &kgo.Record{Topic: "unique-payments", Key: payment.Key, Value: payment.Value}, nil)
		return seen.Set(tx, payment, nil) // an empty value is still a value
	}
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup("dedupe", []string{"payments"}),
		txnloop.Each(forward), seen.Opt(), txnloop.DeadLetters("bad-payments"))
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

func TestPaymentsPassOnce(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.WriteKeyed("payments", "first", "1")
		e.WriteKeyed("payments", "second", "1", "2")
		require.NoError(t, dropDuplicates(e.Within(10*time.Second), e.Client))
		e.RequireCommitted("unique-payments", "first", "second")
	}, txntest.SeedTopics(1, "unique-payments", "bad-payments"))
}

func TestPaymentWithoutAKeyIsRejected(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Produce(&kgo.Record{Topic: "payments", Value: []byte("no key")})
		e.WriteKeyed("payments", "good", "1")
		require.NoError(t, dropDuplicates(e.Within(10*time.Second), e.Client))
		e.RequireCommitted("unique-payments", "good")
		e.RequireCommitted("bad-payments", "no key")
	}, txntest.SeedTopics(1, "unique-payments", "bad-payments"))
}

func TestDuplicateThatWaitsOutALongWeekendIsDropped(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.WriteKeyed("payments", "first", "1")
		require.NoError(t, dropDuplicates(e.Within(10*time.Second), e.Client))
		bubble.Pass(23 * time.Hour)
		e.WriteKeyed("payments", "second", "1", "2")
		bubble.Pass(72 * time.Hour) // the outage
		require.NoError(t, dropDuplicates(e.Within(10*time.Second), e.Client))
		e.RequireCommitted("unique-payments", "first", "second")
	}, txntest.SeedTopics(1, "unique-payments", "bad-payments"))
}

func TestDuplicatePaymentsPassIfTheirProducerHasAnotherPartitioner(t *testing.T) {
	for name, isSame := range map[string]bool{"the same": true, "another": false} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				grown, err := kadm.NewClient(e.Client.KgoClient()).UpdatePartitions(t.Context(), 4, "payments")
				require.NoError(t, err)
				require.NoError(t, grown.Error())
				second := crc32Partitioner()
				if isSame {
					second = kgo.StickyKeyPartitioner(nil)
				}
				orderWith(e, kgo.StickyKeyPartitioner(nil), "payments")
				orderWith(e, second, "payments")
				require.NoError(t, dropDuplicates(e.Within(10*time.Second), e.Client))
				passed, err := e.Cluster.ReadCommitted(t.Context(), "unique-payments")
				require.NoError(t, err)
				if isSame {
					require.Len(t, passed, 100)
				} else {
					require.Greater(t, len(passed), 150)
				}
			}, txntest.SeedTopics(1, "unique-payments", "bad-payments"))
		})
	}
}
