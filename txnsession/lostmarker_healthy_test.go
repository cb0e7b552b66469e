package txnsession_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// topics creates n topics that the users may write to.
func (o *outage) topics(n int) (names []string) {
	o.Helper()
	for i := range n {
		names = append(names, fmt.Sprint("out", i))
	}
	_, err := kadm.NewClient(o.admin).CreateTopics(o.ctx(), 1, 1, nil, names...)
	require.NoError(o, err)
	return names
}

func (o *outage) write(p *producer.Producer, topics ...string) error {
	var recs []*kgo.Record
	for _, topic := range topics {
		recs = append(recs, &kgo.Record{Topic: topic, Value: []byte("value")})
	}
	return p.ProduceSync(o.ctx(), recs...).FirstErr()
}

// longTransaction keeps another client's transaction open in the topics.
func (o *outage) longTransaction(topics ...string) {
	o.Helper()
	other, err := kgo.NewClient(append(o.cluster.Opts(), kgo.TransactionalID("long"), kgo.TransactionTimeout(15*time.Minute),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(o, err)
	o.Cleanup(other.Close)
	require.NoError(o, other.BeginTransaction())
	for _, topic := range topics {
		require.NoError(o, other.ProduceSync(o.ctx(), &kgo.Record{Topic: topic}).FirstErr())
	}
}

// Before TV2, the owner's next transaction has the epoch of the one that the takeover saw.
func TestFailedTakeoverDoesNotEndTheOwnersTransaction(t *testing.T) {
	eachOutage(t, func(o *outage) {
		owner := o.producer()
		o.begin(owner, "first", 10)
		resume := o.cluster.StallMarkers()
		o.commit(owner)

		denied := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.InitProducerID), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.ConcurrentTransactions.Code, Times: -1})
		rival, err := txnsession.New(o.process(), "g/id")
		require.NoError(o, err)
		ctx, cancel := context.WithTimeout(o.ctx(), time.Second)
		defer cancel()
		require.Error(o, rival.Initialize(ctx))
		require.NoError(o, rival.Close(o.ctx()))
		synctest.Wait() // an attempt sent at the deadline must hit the fault, or it fences the owner
		require.Positive(o, denied.Hits())
		denied.Remove()
		resume()

		o.begin(owner, "second", 20)
		bubble.Pass(15 * time.Second)
		o.abort(owner)
		bubble.Pass(time.Second)
		o.requireFirst(firstCommits)
	}, superuser)
}

// Each topic and leader has a transaction that stays open for as long as the check waits.
func TestBeginRepairsInManyTopics(t *testing.T) {
	eachOutage(t, func(o *outage) {
		topics, p := o.topics(4), o.producer()
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.write(p, topics...))
		var restores []func()
		for _, topic := range topics {
			restores = append(restores, o.takeTopicOffline(topic))
		}
		o.abort(p)
		bubble.Pass(time.Second)
		for _, restore := range restores {
			restore()
		}
		o.disconnect()
		o.producerOf(p.TransactionSession().Client(), "g/other") // notices it
		var err error
		for range 20 {
			require.NoError(o, p.Begin(o.ctx()))
			if err = o.write(p, topics...); err == nil {
				break
			}
			o.abort(p)
		}
		require.NoError(o, err)
	}, documented)
}

func TestLongTransactionsOfOthersDoNotDelayEveryBegin(t *testing.T) {
	eachOutage(t, func(o *outage) {
		topics, old := o.topics(4), o.producer()
		require.NoError(o, old.Begin(o.ctx()))
		require.NoError(o, o.write(old, topics...))
		kill(old)
		o.longTransaction(topics...)
		for _, topic := range topics {
			o.takeTopicOfflineAndBack(topic) // so that the leader epoch rules nothing out
		}

		p, began := o.producer(), time.Now()
		for range 10 {
			require.NoError(o, p.Begin(o.ctx()))
			o.end(p, o.write(p, topics...) == nil)
		}
		require.Less(o, time.Since(began), 10*time.Second)
	}, documented)
}

func TestLongTransactionOfAnotherDoesNotFailASuccessor(t *testing.T) {
	eachOutage(t, func(o *outage) {
		o.longTransaction("out")
		old := o.producer()
		o.begin(old, "first", 10)
		kill(old)
		o.takeTopicOfflineAndBack("out") // so that the leader epoch rules nothing out

		p := o.producer()
		require.NoError(o, p.Begin(o.ctx()))
		require.NoError(o, o.work(p, "second", 20))
	}, documented)
}

// checks returns how many requests of the kinds that the repair uses have been sent.
func (o *outage) checks() (n int) {
	for _, key := range []kmsg.Key{kmsg.Metadata, kmsg.DescribeTransactions, kmsg.DescribeProducers, kmsg.ListOffsets, kmsg.OffsetForLeaderEpoch, kmsg.OffsetFetch} {
		n += o.cluster.Requests(int16(key))
	}
	return n
}

func TestHealthyClusterGetsFewChecks(t *testing.T) {
	t.Parallel()
	eachOutage(t, func(o *outage) {
		o.seedOffsetsTopic()
		p, sent := o.producer(), 0
		requireAtMost := func(limit int, what string) {
			o.Helper()
			require.LessOrEqual(o, o.checks()-sent, limit, what)
			sent = o.checks()
		}
		o.begin(p, "first", 10)
		o.commit(p)
		sent = o.checks()
		bubble.Pass(time.Minute)
		requireAtMost(2, "an idle session")
		o.begin(p, "slow", 20)
		bubble.Pass(30 * time.Second)
		o.abort(p)
		requireAtMost(0, "a transaction after a pause")
		o.begin(p, "second", 20)
		o.commit(p)
		requireAtMost(map[bool]int{true: 1}[o.tv2], "a transaction after a slow abort, which polls for its markers under TV2")

		kill(p)
		p = o.producer()
		o.begin(p, "third", 30)
		requireAtMost(9, "a restart")
	})
}
