package doctest_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The session cannot rule out a takeover, but the test knows that there is no other process.
func TestSoleProcessContinuesWithANewSessionAfterAPossibleTakeover(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("orders-0")
		tooLarge := &kgo.Record{Value: make([]byte, 2<<20)}
		require.Error(t, e.begin(session, "tea").ProduceSync(t.Context(), tooLarge).FirstErr())
		e.cluster.Inject(txntest.Fault{Key: int16(kmsg.InitProducerID), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.InvalidProducerEpoch.Code})
		err := session.Initialize(t.Context())
		require.True(t, txnsession.IsFatal(err) && !mayCreateNewSession(err), "%v", err)

		require.NoError(t, e.openSession().Commit(t.Context()))
		e.requireOrders("tea")
	})
}

// For 10 s, each broker responds like one that has just started with ZooKeeper.
func TestUnknownTopicRetriesLetAProducerOutlastARestart(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		network := faultnet.New(faultnet.WithDialer(testkit.DialerOf(t, e.cluster.Opts())))
		defer network.Close()
		nc, err := e.cluster.NewClient(kgo.Dialer(network.Dial))
		require.NoError(t, err)
		defer nc.Close()
		session := (&env{t, e.cluster, nc}).initialized("orders-0")
		defer session.Close(t.Context())
		p, err := producer.New(session, ifFollowed(isFollowed, []kgo.ProducerOpt{kgo.UnknownTopicRetries(30)}, nil)...)
		require.NoError(t, err)
		defer p.Close(t.Context())
		starting := network.Inject(faultnet.Fault{
			Key: int16(kmsg.Metadata), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
			Edit: func(_ kmsg.Request, resp kmsg.Response) {
				metadata := resp.(*kmsg.MetadataResponse)
				for i, topic := range metadata.Topics {
					metadata.Topics[i] = kmsg.MetadataResponseTopic{Topic: topic.Topic, ErrorCode: kerr.UnknownTopicOrPartition.Code}
				}
			},
		})
		started := time.AfterFunc(10*time.Second, starting.Remove)
		defer started.Stop()

		err = writeAll(t.Context(), session, p, []*kgo.Record{orderRecord("tea")})
		require.ErrorIs(t, err, ifFollowed[error](isFollowed, nil, kerr.UnknownTopicOrPartition))
		e.requireOrders(ifFollowed(isFollowed, "tea", ""))
	})
}

// The application "audit" is configured by mistake with a transactional ID of "shop".
func TestPrefixThatOnlyOneApplicationIsGrantedCannotBeFenced(t *testing.T) {
	for name, isFollowed := range map[string]bool{"separate prefixes": true, "shared prefix": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				write := func(kind kmsg.ACLResourceType, prefix string) kfake.ACL {
					return kfake.ACL{Resource: kind, Name: prefix, Pattern: kmsg.ACLResourcePatternTypePrefixed, Operation: kmsg.ACLOperationWrite, Allow: true}
				}
				const ids = kmsg.ACLResourceTypeTransactionalId
				cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, "orders"), txntest.Superuser("PLAIN", "admin", "p"),
					txntest.KfakeOpts(kfake.EnableACLs(),
						kfake.User("PLAIN", "shop", "p", write(ids, "shop-"), write(kmsg.ACLResourceTypeTopic, "orders")),
						kfake.User("PLAIN", "audit", "p", write(ids, ifFollowed(isFollowed, "audit-", "shop-")))))
				as := func(user string) *env {
					nc, err := netclient.New(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.Dialer(testkit.DialerOf(t, cluster.Opts())),
						kgo.SASL(plain.Auth{User: user, Pass: "p"}.AsMechanism()))
					require.NoError(t, err)
					t.Cleanup(nc.Close)
					return &env{t, cluster, nc}
				}
				shop := as("shop")
				session := shop.initialized("shop-0")
				shop.begin(session, "tea")

				err := as("audit").newSession("shop-0").Initialize(t.Context())
				require.ErrorIs(t, err, ifFollowed[error](isFollowed, kerr.TransactionalIDAuthorizationFailed, nil))
				require.Equal(t, !isFollowed, txnsession.IsFenced(session.Commit(t.Context())))
				shop.requireOrders(ifFollowed(isFollowed, "tea", ""))
			})
		})
	}
}

func TestAbortRepeatsAHandlersOtherEffectsButNotItsOutput(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.TransactionAbortable.Code})
		var mails atomic.Int32
		handler := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, order *kgo.Record) error {
			mails.Add(1)
			tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: order.Value}, nil)
			return nil
		})
		require.NoError(t, txnlooptest.Run(t.Context(), e.cluster, handler, []*kgo.Record{orderRecord("tea")}))
		require.EqualValues(t, 2, mails.Load())
		e.requireCommitted("bills", "tea")
	})
}
