package shareconsumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/shareconsumer"
)

func commitAfterClose(k *kit) *program {
	k.Helper()
	p := newProgram(k, true)
	p.begin(p.receive())
	p.close()
	p.commit()
	return p
}

func TestRecordsCommittedAfterCloseAreRedeliveredAndSkipped(t *testing.T) {
	each(t, func(k *kit) { commitAfterClose(k).successorSkips(2) })
}

// This is why the docs require a lag of zero before BumpGeneration.
func TestRecordsCommittedAfterCloseAreRepeatedInANewGeneration(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		p := commitAfterClose(k)
		_, err := shareconsumer.BumpGeneration(p.Ctx(), p.nc, "claims-"+p.group, p.group)
		require.NoError(p, err)
		again := p.poll(p.consumer(p.opts...), 2)
		require.Equal(p, map[string]int{"a": 1, "b": 1}, values(again))
	})
}

// docs/reference/share-groups.md advises leaving the broker's dead letters off for a group with a claim log.
func TestBrokerDeadLettersARecordThatAClaimHasCommitted(t *testing.T) {
	g := newRealShareGroup(t, kafkatest.BrokerDeadLetters)
	letters := "dlq." + g.topic
	testkit.CreateTopic(t, g.nc.KgoClient(), letters, 1, -1, map[string]*string{"errors.deadletterqueue.group.enable": new("true")})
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

// The leader rejects Close's request, because it also releases a record whose lock has expired. Only with KIP-1289 can
// such a rejection mean that the leader still waits for the abort's marker.
func TestCloseAfterAnAbortSendsValidMarksBesideAStaleRelease(t *testing.T) {
	on(t, testkit.Embedded, func(base *kit) {
		k := withClaimLog(base)
		c, s := k.member("id")
		k.write("a", "b", "c")
		recs := k.poll(c, 3)
		bubble.Pass(time.Until(recs[2].AcquisitionDeadline()) - 2*time.Second)
		require.NoError(k, c.Renew(k.Ctx(), recs[0], recs[1]))
		bubble.Pass(4 * time.Second)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, recs[0])
		require.NoError(k, s.Abort(k.Ctx()))
		c.MarkAcks(kgo.AckReject, recs[0], recs[1])
		require.NoError(k, c.Close(k.Ctx()))

		successor, _ := k.member("successor")
		require.Equal(k, map[string]int{"c": 1}, values(k.poll(successor, 1)))
	})
}
