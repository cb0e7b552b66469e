package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/setup"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

func TestTheFasterPeerCounts(t *testing.T) {
	side := func(units int) result.Side {
		return result.Side{Samples: []worker.Sample{{Units: units, Wall: time.Second}}}
	}
	ours, slow, fast := side(30), side(10), side(20)
	for _, sides := range [][]result.Side{{ours, slow, fast}, {ours, fast, slow}, {ours, fast}} {
		require.Equal(t, []result.Side{ours, fast}, withFastestPeer(result.Row{Metric: result.Rate, Sides: sides}).Sides)
	}
}

func TestReadAcceptsOnlyEachRecordOnce(t *testing.T) {
	s := &stage{servers: &servers{payload: setup.Payload()}, valueSize: valueSize}
	record := func(key string, value int) *kgo.Record { return &kgo.Record{Key: []byte(key), Value: s.value(value)} }
	for name, c := range map[string]struct {
		records []*kgo.Record
		wantErr string
		timeout time.Duration
	}{
		"complete":    {[]*kgo.Record{record("1", 1), record("0", 0)}, "", time.Minute},
		"duplicate":   {[]*kgo.Record{record("0", 0), record("0", 0)}, "twice", time.Minute},
		"other value": {[]*kgo.Record{record("0", 0), record("1", 0)}, "not written like this", time.Minute},
		"other key":   {[]*kgo.Record{record("0", 0), record("2", 2)}, "not written like this", time.Minute},
		"missing":     {[]*kgo.Record{record("0", 0)}, "read 1 of 2 records", 200 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var network kfake.VirtualNetwork
				cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "out"), kfake.ListenFn(network.Listen))
				require.NoError(t, err)
				defer cluster.Close()
				cl, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.Dialer(network.DialContext),
					kgo.DefaultProduceTopic("out"), kgo.ConsumeTopics("out"))
				require.NoError(t, err)
				defer cl.Close()
				require.NoError(t, cl.ProduceSync(t.Context(), c.records...).FirstErr())

				ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
				defer cancel()
				if _, err = s.read(ctx, cl, 2); c.wantErr == "" {
					require.NoError(t, err)
				} else {
					require.ErrorContains(t, err, c.wantErr)
				}
			})
		})
	}
}
