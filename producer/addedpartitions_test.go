package producer_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// movingKey belongs to partition 1 of two.
const movingKey = "d"

func keyedRecord() *kgo.Record { return &kgo.Record{Topic: "out", Key: []byte(movingKey)} }

// keyedTask writes a keyedRecord for each Put.
type keyedTask struct{ out sharesink.TaskContext }

func (k *keyedTask) Start(_ context.Context, out sharesink.TaskContext) error {
	k.out = out
	return nil
}

func (k *keyedTask) Put(ctx context.Context, _ []*shareconsumer.Record) error {
	k.out.Produce(ctx, keyedRecord(), nil)
	return nil
}

func (*keyedTask) Stop(context.Context) error { return nil }

// runOnInput calls run until the test ends. The result writes one record to the topic "in".
func runOnInput(t *testing.T, raw *kgo.Client, run func(context.Context) error) (write func() error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		assert.NoError(t, run(t.Context()))
	}()
	t.Cleanup(func() { <-done })
	return func() error { return raw.ProduceSync(t.Context(), &kgo.Record{Topic: "in"}).FirstErr() }
}

// keyedWriters start each kind of writer. Their result makes it write a keyedRecord. The relay needs a database,
// so its test is in e2e/databases/relaytest.
var keyedWriters = map[string]func(t *testing.T, nc *netclient.Client, raw *kgo.Client) (write func() error){
	"pool": func(t *testing.T, nc *netclient.Client, _ *kgo.Client) func() error {
		pool, err := txnsession.NewPool(nc, "pool", 1)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, pool.Close(context.Background())) })
		require.NoError(t, pool.Initialize(t.Context()))
		return func() error {
			return pool.Do(t.Context(), func(ctx context.Context, s *txnsession.Session) error {
				p, err := producer.For(s)
				if err != nil {
					return err
				}
				return p.ProduceSync(ctx, keyedRecord()).FirstErr()
			})
		}
	},
	"publisher": func(t *testing.T, nc *netclient.Client, _ *kgo.Client) func() error {
		pub, err := publisher.New(nc, "publisher")
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, pub.Close(context.Background())) })
		require.NoError(t, pub.Initialize(t.Context()))
		return func() error { return pub.Publish(t.Context(), keyedRecord()) }
	},
	"loop": func(t *testing.T, nc *netclient.Client, raw *kgo.Client) func() error {
		loop, err := txnloop.New(nc, txnloop.ConsumerGroup("g", []string{"in"}), func(ctx context.Context, tx *txnloop.Tx, _ []*kgo.Record) error {
			tx.Produce(ctx, keyedRecord(), nil)
			return nil
		})
		require.NoError(t, err)
		return runOnInput(t, raw, loop.Run)
	},
	"sink": func(t *testing.T, nc *netclient.Client, raw *kgo.Client) func() error {
		require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), nc, "g", map[string]string{"share.auto.offset.reset": "earliest"}))
		require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), nc, "ktxn-claims", nil))
		cfg := sharesink.Config{Group: "g", Topics: []string{"in"}, Mode: sharesink.ExactlyOnce, TransactionalIDPrefix: "sink"}
		worker, err := sharesink.New(nc, cfg, func() sharesink.Task { return new(keyedTask) })
		require.NoError(t, err)
		return runOnInput(t, raw, worker.Run)
	},
}

func TestIdleWriterSendsAKeyToItsNewPartition(t *testing.T) {
	const metadataAge = 5 * time.Second
	const writes = 40 // a publisher uses 32 sessions in turn, and one must write both before and after
	for name, start := range keyedWriters {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "in", "out"))
				nc, err := cluster.NewClient(kgo.MetadataMaxAge(metadataAge))
				require.NoError(t, err)
				t.Cleanup(nc.Close)
				raw, err := kgo.NewClient(append(cluster.Opts(), kgo.ConsumeTopics("out"), kgo.MetadataMaxAge(metadataAge), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
				require.NoError(t, err)
				t.Cleanup(raw.Close)
				write := start(t, nc, raw)
				partitionOfNextWrite := func() int32 {
					require.NoError(t, write())
					ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
					defer cancel()
					read := raw.PollFetches(ctx).Records()
					require.Len(t, read, 1)
					return read[0].Partition
				}

				for range writes {
					require.Zero(t, partitionOfNextWrite())
				}
				grown, err := kadm.NewClient(raw).UpdatePartitions(t.Context(), 2, "out")
				require.NoError(t, err)
				require.NoError(t, grown.Error())
				bubble.Pass(4 * metadataAge)
				for range writes {
					require.EqualValues(t, 1, partitionOfNextWrite())
				}
			})
		})
	}
}

func TestCommitSaysThatAnEvictedTopicWaitsForMetadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const metadataAge = 5 * time.Second
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "out"))
		nc, err := cluster.NewClient(kgo.MetadataMaxAge(metadataAge))
		require.NoError(t, err)
		defer nc.Close()
		p, err := producer.NewTransactional(nc, "id", kgo.DefaultProduceTopic("out"))
		require.NoError(t, err)
		defer p.Close(t.Context())
		require.NoError(t, p.TransactionSession().Initialize(t.Context()))
		write := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			require.NoError(t, p.Begin(ctx))
			p.Produce(t.Context(), kgo.StringRecord("a"), nil)
			return p.Commit(ctx)
		}
		require.NoError(t, write())
		bubble.Pass(4 * metadataAge)
		cut := cluster.Inject(txntest.Fault{Key: int16(kmsg.Metadata), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
		defer cut.Remove()
		require.ErrorContains(t, write(), `topic "out": no broker has responded to the Metadata request`)
	})
}
