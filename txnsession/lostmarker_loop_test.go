package txnsession_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func (o *outage) input(value string) {
	o.Helper()
	require.NoError(o, o.admin.ProduceSync(o.ctx(), &kgo.Record{Topic: "in", Value: []byte(value)}).FirstErr())
}

func (o *outage) shareGroup() txnloop.Source {
	o.Helper()
	nc, err := o.cluster.NewClient()
	require.NoError(o, err)
	defer nc.Close()
	require.NoError(o, shareconsumer.CreateClaimLog(o.ctx(), nc, "claims", nil))
	require.NoError(o, shareconsumer.SetGroupConfig(o.ctx(), nc, "g", map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}))
	return txnloop.ShareGroup("g", []string{"in"}, shareconsumer.ClaimLog("claims"))
}

// loop copies the input to the output. beforeCommit, if set, runs just before the first commit.
func (o *outage) loop(nc *netclient.Client, in txnloop.Source, beforeCommit func()) (stop func()) {
	o.Helper()
	var once sync.Once
	l, err := txnloop.New(nc, in, func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) (err error) {
		for _, r := range recs {
			tx.Produce(ctx, &kgo.Record{Topic: "out", Value: r.Value}, nil)
		}
		if beforeCommit != nil {
			_, err = tx.Enlist(&part{flush: func(context.Context) error { once.Do(beforeCommit); return nil }}, txnsession.PhaseVerify)
		}
		return err
	}, txnloop.ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner())))
	require.NoError(o, err)
	ctx, cancel := context.WithCancel(o.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = l.Run(ctx) }) // the tests check its output
	stop = func() { cancel(); running.Wait() }
	o.Cleanup(stop)
	return stop
}

func TestLoopRepairsTheLostCommitOfADeadMember(t *testing.T) {
	for _, user := range []string{superuser, documented} {
		for _, kind := range []string{"consumer", "share"} {
			t.Run(user+"/"+kind, func(t *testing.T) {
				inOutage(t, outageSetup{user: user, txnVersion: 2}, func(o *outage) {
					in := txnloop.ConsumerGroup("g", []string{"in"})
					if kind == "share" {
						in = o.shareGroup()
					}
					o.input("first")
					dead, restores := o.process(), make(chan func(), 1)
					stop := o.loop(dead, in, func() { restores <- o.takeOffline() })
					restore := <-restores
					bubble.Pass(time.Second)
					stop()
					dead.Close()
					restore()
					require.True(o, o.pending())

					o.loop(o.process(), in, nil)
					o.input("second")
					bubble.Pass(2 * time.Minute)
					require.Equal(o, []string{"first", "second"}, o.visible())
					require.False(o, o.pending())
				})
			})
		}
	}
}

// A member that cannot see whether an ID has an open transaction takes it over, which erases its last outcome.
func TestLoopRemembersTheCommitThatItsTakeoverHasErased(t *testing.T) {
	t.Parallel()
	inOutage(t, outageSetup{user: superuser, txnVersion: 2}, func(o *outage) {
		in := txnloop.ConsumerGroup("g", []string{"in"})
		o.input("first")
		dead, restores := o.process(), make(chan func(), 1)
		stop := o.loop(dead, in, func() { restores <- o.takeTopicOffline("out") })
		restore := <-restores
		bubble.Pass(time.Second)
		dead.Close()
		stop()
		restore()
		require.True(o, o.pending())

		inits := o.cluster.Requests(int16(kmsg.InitProducerID))
		o.cluster.Inject(txntest.Fault{
			Key: int16(kmsg.DescribeTransactions), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.InvalidRequest.Code,
		})
		o.loop(o.process(), in, nil)
		bubble.Pass(2 * time.Minute)
		require.Greater(o, o.cluster.Requests(int16(kmsg.InitProducerID)), inits, "the takeover")
		o.input("second")
		bubble.Pass(2 * time.Minute)
		require.Equal(o, []string{"first", "second"}, o.visible())
		require.False(o, o.pending())
	})
}

// Its member dies before it acknowledges the record, and nobody uses the transactional ID again.
func TestClaimWithALostMarkerTakesTheCoordinatorsOutcome(t *testing.T) {
	for name, commit := range map[string]bool{"commit": true, "abort": false} {
		t.Run(name, func(t *testing.T) {
			inOutage(t, outageSetup{user: documented, txnVersion: 2}, func(o *outage) {
				in := o.shareGroup()
				o.input("first")
				nc := o.process()
				p := o.producerOf(nc, "g/dead")
				c, err := shareconsumer.New(nc, "g", shareconsumer.Topics("in"), shareconsumer.ClaimLog("claims"))
				require.NoError(o, err)
				batch, err := c.Poll(o.ctx(), 1)
				require.NoError(o, err)
				require.NoError(o, p.Begin(o.ctx()))
				p.Produce(o.ctx(), &kgo.Record{Topic: "out", Value: batch.Records[0].Value}, nil)
				require.NoError(o, c.AcknowledgeTransactionally(o.ctx(), p.TransactionSession(), shareconsumer.Accept(batch.Records...)...))
				var restore func()
				_, err = p.TransactionSession().Enlist(&part{flush: func(context.Context) error {
					restore = o.takeTopicOffline("claims")
					if commit {
						return nil
					}
					return context.Canceled
				}}, txnsession.PhaseVerify)
				require.NoError(o, err)
				noAcks := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.ShareAcknowledge), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
				if p.Commit(o.ctx()) != nil {
					o.abort(p)
				}
				kill(p)
				_ = c.Close(o.ctx())
				noAcks.Remove()
				restore()

				o.loop(o.process(), in, nil)
				bubble.Pass(2 * time.Minute)
				require.Equal(o, []string{"first"}, o.visible())
				fetches := o.cluster.Requests(int16(kmsg.Fetch))
				bubble.Pass(time.Minute)
				const searches = 12 // at most, in a minute; each reads the log once
				require.LessOrEqual(o, o.cluster.Requests(int16(kmsg.Fetch)), fetches+searches, "the member no longer waits for the claim")
			})
		})
	}
}

func TestLookupOfAClaimsMarkerDoesNotDelayOtherClaims(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 2}, func(o *outage) {
		in := o.shareGroup()
		o.input("held")
		claimed, release := make(chan struct{}), make(chan struct{})
		defer close(release)
		nc := o.process()
		s := o.producerOf(nc, "g/slow").TransactionSession()
		c, err := shareconsumer.New(nc, "g", shareconsumer.Topics("in"), shareconsumer.ClaimLog("claims"))
		require.NoError(o, err)
		o.Cleanup(func() { _ = c.Close(context.Background()) })
		batch, err := c.Poll(o.ctx(), 1)
		require.NoError(o, err)
		require.NoError(o, s.Begin(o.ctx()))
		require.NoError(o, c.AcknowledgeTransactionally(o.ctx(), s, shareconsumer.Accept(batch.Records...)...))
		_, err = s.Enlist(&part{flush: func(context.Context) error { close(claimed); <-release; return nil }}, txnsession.PhaseVerify)
		require.NoError(o, err)
		var committing sync.WaitGroup
		ctx := o.ctx()
		committing.Go(func() { _ = s.Commit(ctx) }) // only its open claim matters
		o.Cleanup(committing.Wait)
		<-claimed

		o.loop(o.process(), in, nil)
		o.input("0")
		bubble.Pass(2 * time.Second)
		// The lookup retries until its timeout. A held response would block every other write to its in-memory connection.
		lookups := o.cluster.Inject(txntest.Fault{
			Key: int16(kmsg.ListTransactions), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.CoordinatorLoadInProgress.Code, Times: -1,
		})
		defer lookups.Remove()
		for i := range 8 {
			require.Len(o, o.visible(), i+1)
			o.input("next")
			bubble.Pass(2 * time.Second)
		}
		require.Positive(o, lookups.Hits())
	})
}
