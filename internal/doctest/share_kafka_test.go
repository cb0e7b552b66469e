package doctest_test

// These tests run the advice about share groups that only a real broker can judge.

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// realShareGroup is a share group with a claim log on a real Kafka. Its topic has one order.
type realShareGroup struct {
	t                     *testing.T
	ctx                   context.Context
	cluster               *kafkatest.Cluster
	nc                    *netclient.Client
	name, topic, claimLog string
}

func newRealShareGroup(t *testing.T, needs kafkatest.Feature) *realShareGroup {
	kafkatest.Needs(t, needs)
	c := kafkatest.Shared(t, kafkatest.Latest())
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	nc, err := netclient.New(c.Opts()...)
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	g := &realShareGroup{t, ctx, c, nc, kafkatest.UniqueID(t), kafkatest.Topic(t, c, 1), kafkatest.UniqueID(t)}
	require.NoError(t, shareconsumer.CreateClaimLog(ctx, nc, g.claimLog, nil))
	require.NoError(t, nc.KgoClient().ProduceSync(ctx, &kgo.Record{Topic: g.topic, Value: []byte("tea")}).FirstErr())
	return g
}

// runFrom runs the command line that a page has for a script, with this group's names and further replacements.
func (g *realShareGroup) runFrom(page, script string, oldNew ...string) {
	line := regexp.MustCompile(regexp.QuoteMeta(script) + " --[^`\n]*").FindString(pages(g.t)[page])
	require.NotEmpty(g.t, line)
	oldNew = append(oldNew, "HOST:9092", g.cluster.Seeds()[0], "shared-billing", g.name, "GROUP", g.name, "orders", g.topic)
	words := strings.Fields(strings.NewReplacer(oldNew...).Replace(line))
	out, err := kafkatest.RunBinScript(g.ctx, "", words[0], words[1:]...)
	require.NoError(g.t, err, out)
}

func (g *realShareGroup) newMember() *shareconsumer.Consumer {
	consumer, err := shareconsumer.New(g.nc, g.name, shareconsumer.Topics(g.topic), shareconsumer.ClaimLog(g.claimLog))
	require.NoError(g.t, err)
	g.t.Cleanup(func() { _ = consumer.Close(g.ctx) }) // most tests have closed it
	return consumer
}

func (g *realShareGroup) pollOrder(consumer *shareconsumer.Consumer) *shareconsumer.Record {
	batch, err := consumer.Poll(g.ctx, 1)
	require.NoError(g.t, err)
	require.Len(g.t, batch.Records, 1)
	return batch.Records[0]
}

// beginWith polls the order, and returns a session whose open transaction accepts it.
func (g *realShareGroup) beginWith(consumer *shareconsumer.Consumer) *txnsession.Session {
	session, err := txnsession.New(g.nc, kafkatest.UniqueID(g.t))
	require.NoError(g.t, err)
	g.t.Cleanup(func() { _ = session.Close(g.ctx) })
	require.NoError(g.t, session.Initialize(g.ctx))
	order := g.pollOrder(consumer)
	require.NoError(g.t, session.Begin(g.ctx))
	require.NoError(g.t, consumer.AcknowledgeTransactionally(g.ctx, session, shareconsumer.Accept(order)...))
	return session
}

func TestKafkasScriptsSetUpAndRewindAShareGroup(t *testing.T) {
	g := newRealShareGroup(t, kafkatest.ShareGroups)
	for _, setting := range []string{"share.auto.offset.reset=earliest", "share.isolation.level=read_committed"} {
		g.runFrom("docs/reference/share-groups.md", "kafka-configs.sh", "NAME=VALUE", setting)
	}
	process := func() {
		consumer := g.newMember()
		require.NoError(t, g.beginWith(consumer).Commit(g.ctx))
		require.NoError(t, consumer.Close(g.ctx))
	}
	process()

	g.runFrom("docs/reference/claim-log.md", "kafka-share-groups.sh")
	tooEarly := g.newMember()
	_, err := tooEarly.Poll(g.ctx, 1)
	require.ErrorIs(t, err, shareconsumer.ErrClaimLogConfig, "the rewind alone")
	require.NoError(t, tooEarly.Close(g.ctx))

	_, err = shareconsumer.BumpGeneration(g.ctx, g.nc, g.claimLog, g.name)
	require.NoError(t, err)
	process()
}

func TestBrokersBoundAShareGroupsLimits(t *testing.T) {
	g := newRealShareGroup(t, kafkatest.GroupLimits)
	for setting, values := range map[string]struct{ highest, tooHigh string }{
		"share.delivery.count.limit":       {"10", "11"},
		"share.partition.max.record.locks": {"4000", "4001"},
		"share.record.lock.duration.ms":    {"60000", "60001"},
	} {
		require.NoError(t, shareconsumer.SetGroupConfig(g.ctx, g.nc, g.name, map[string]string{setting: values.highest}))
		err := shareconsumer.SetGroupConfig(g.ctx, g.nc, g.name, map[string]string{setting: values.tooHigh})
		require.ErrorIs(t, err, kerr.InvalidConfig, setting)
	}
}

func TestBrokerDeadLettersARecordThatAClaimHasCommitted(t *testing.T) {
	g := newRealShareGroup(t, kafkatest.BrokerDeadLetters)
	letters := "dlq." + g.topic
	_, err := kadm.NewClient(g.nc.KgoClient()).CreateTopic(g.ctx, 1, -1, map[string]*string{"errors.deadletterqueue.group.enable": new("true")}, letters)
	require.NoError(t, err)
	require.NoError(t, shareconsumer.SetGroupConfig(g.ctx, g.nc, g.name, map[string]string{
		"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed", "share.delivery.count.limit": "2",
		"share.record.lock.duration.ms":     "5000",
		"errors.deadletterqueue.topic.name": letters, "errors.deadletterqueue.copy.record.enable": "true",
	}))
	consumer := g.newMember()
	g.pollOrder(consumer).Ack(kgo.AckRelease)
	session := g.beginWith(consumer)
	require.NoError(t, consumer.Close(g.ctx)) // like a crash, this leaves the committed order unacknowledged
	require.NoError(t, session.Commit(g.ctx))

	reader, err := kgo.NewClient(append(g.cluster.Opts(), kgo.ConsumeTopics(letters))...)
	require.NoError(t, err)
	defer reader.Close()
	fetches := reader.PollFetches(g.ctx)
	require.NoError(t, fetches.Err())
	require.Equal(t, "tea", string(fetches.Records()[0].Value))
}

// Each order takes 100 ms, so 20 fit into a lock. This release redelivers all records of a fetch together, however few
// the next fetch requests. txntest does not model that.
func TestSlowConsumerOnKafka41NeedsBatchesAndFetchesThatFitALock(t *testing.T) {
	const orders = 200
	c := kafkatest.Shared(t, kafkatest.Kafka41())
	for name, tt := range map[string]struct {
		batch      int
		maxRecords int32
		getsAll    bool
	}{
		"small batches and fetches": {10, 10, true},
		"only small batches":        {10, 500, false},
		"only small fetches":        {orders, 10, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, topic, group := t.Context(), kafkatest.Topic(t, c, 1), kafkatest.UniqueID(t)
			nc, err := netclient.New(c.Opts()...)
			require.NoError(t, err)
			defer nc.Close()
			require.NoError(t, shareconsumer.SetGroupConfig(ctx, nc, group, map[string]string{
				"share.auto.offset.reset": "earliest", "share.record.lock.duration.ms": "2000",
			}))
			writer, err := kgo.NewClient(append(c.Opts(), kgo.DefaultProduceTopic(topic), kgo.ManualFlushing())...)
			require.NoError(t, err)
			defer writer.Close()
			for range orders / tt.batch {
				for range tt.batch {
					writer.Produce(ctx, kgo.StringRecord("tea"), nil)
				}
				require.NoError(t, writer.Flush(ctx))
			}
			consumer, err := shareconsumer.New(nc, group, shareconsumer.Topics(topic), shareconsumer.MaxRecords(tt.maxRecords))
			require.NoError(t, err)
			defer consumer.Close(ctx)

			polled := pollSlowly(ctx, consumer, orders)
			require.Positive(t, polled)
			require.Equal(t, tt.getsAll, polled == orders, "Poll has returned %d orders", polled)
		})
	}
}

// pollSlowly returns how many different orders it gets before it has n, or none arrives for 20 s.
func pollSlowly(ctx context.Context, consumer *shareconsumer.Consumer, n int) int {
	polled := make(map[int64]bool)
	for len(polled) < n {
		quiet, cancel := context.WithTimeout(ctx, 20*time.Second)
		batch, err := consumer.Poll(quiet, 1)
		cancel()
		if err != nil {
			break
		}
		for _, r := range batch.Records {
			polled[r.Offset] = true
			<-time.After(100 * time.Millisecond) // the work
			r.Ack(kgo.AckAccept)
		}
	}
	return len(polled)
}
