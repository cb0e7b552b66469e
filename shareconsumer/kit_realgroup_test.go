package shareconsumer_test

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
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
	text, err := os.ReadFile(filepath.Join("..", page))
	require.NoError(g.t, err)
	line := regexp.MustCompile(regexp.QuoteMeta(script) + " --[^`\n]*").FindString(string(text))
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
