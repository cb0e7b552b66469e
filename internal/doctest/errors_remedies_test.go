package doctest_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// These tests follow advice of docs/errors.md and docs/security.md, and also show what happens without it.

func TestFencedProcessSparesItsSuccessorOnlyIfItCreatesNoSession(t *testing.T) {
	for _, ignoresAdvice := range []bool{false, true} {
		withCluster(t, func(t *testing.T, e *env) {
			old := e.openSession()
			successor := e.initialized("orders-0")
			e.begin(successor, "cake")
			err := old.Commit(t.Context())
			require.True(t, txnsession.IsFatal(err), "%v", err)
			if mayCreateNewSession(err) || ignoresAdvice {
				e.initialized("orders-0")
			}

			err = successor.Commit(t.Context())
			if ignoresAdvice {
				require.True(t, txnsession.IsFenced(err), "%v", err)
				e.requireCommitted("orders")
			} else {
				require.NoError(t, err)
				e.requireCommitted("orders", "cake")
			}
		})
	}
}

func TestNewSessionRedoesTheWorkOfAnExpiredID(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := after((*env).openSession, timeOut, expireID)(e)
		err := commit(t.Context(), session)
		require.True(t, txnsession.IsNotCommitted(err) && mayCreateNewSession(err), "%v", err)
		require.Error(t, session.Begin(t.Context()))

		require.NoError(t, commit(t.Context(), e.openSession()))
		e.requireCommitted("orders", "tea")
	}, txntest.NumBrokers(1), txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transactional.id.expiration.ms": "10000"})))
}

func TestOutcomeOfAFencedSessionSaysWhetherToRedoTheWork(t *testing.T) {
	for fault, want := range map[txntest.Action]txnsession.Verdict{txntest.CutAfter: txnsession.Committed, txntest.CutBefore: txnsession.Aborted} {
		withCluster(t, func(t *testing.T, e *env) {
			session := e.openSession()
			require.True(t, txnsession.IsOutcomeUnknown(situation{endTxnFault: fault}.call(e, session, callCommit)))
			takeOver(e, session)

			verdict := e.verdict(session)
			require.Equal(t, want, verdict)
			if verdict == txnsession.Aborted {
				e.write("tea")
			}
			e.requireCommitted("orders", "tea")
		})
	}
}

func TestInitializeContinuesAfterAnOutcomeThatCannotBeRead(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := after((*env).openSession, loseResponse(callCommit))(e)
		deny := func(key kmsg.Key, code *kerr.Error) *txntest.Injection {
			return e.cluster.Inject(txntest.Fault{Key: int16(key), Node: txntest.AnyNode, Action: txntest.Answer, Code: code.Code, Times: -1})
		}
		deny(kmsg.DescribeTransactions, kerr.TransactionalIDAuthorizationFailed)
		unreadable := deny(kmsg.Fetch, kerr.TopicAuthorizationFailed)
		require.Equal(t, txnsession.Unknown, e.verdict(session))
		require.ErrorIs(t, session.Begin(t.Context()), txnsession.ErrState)

		require.NoError(t, session.Initialize(t.Context()))
		e.begin(session, "cake")
		require.NoError(t, session.Commit(t.Context()))
		unreadable.Remove()
		e.requireCommitted("orders", "tea", "cake")
	})
}

func TestCommitOfTheGuideAbortsAPreparedTransactionIfItsContextIsDone(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.openSession()
		saved, err := session.Prepare(t.Context())
		require.NoError(t, err)
		require.ErrorIs(t, commit(situation{isCanceled: true}.context(e), session), errAborted)

		resumed, err := txnsession.ResumePrepared(e.nc, saved)
		require.NoError(t, err)
		require.True(t, txnsession.IsNotCommitted(resumed.Commit(t.Context())))
		e.requireCommitted("orders")
	})
}

func TestRecordThatWasTooLargeFitsOnceTheNamedLimitIsRaised(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		value := strings.Repeat("x", 2000)
		session := e.initialized("orders-0")
		produceWithLimit := func(session *txnsession.Session, limit int32) error {
			p, err := producer.New(session, kgo.ProducerBatchMaxBytes(limit))
			require.NoError(t, err)
			require.NoError(t, session.Begin(t.Context()))
			return p.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte(value)}).FirstErr()
		}
		tooLarge, ok := errors.AsType[*producer.TooLargeError](produceWithLimit(session, 1000))
		require.True(t, ok)
		require.Contains(t, tooLarge.Option, "ProducerBatchMaxBytes")
		require.ErrorIs(t, session.Begin(t.Context()), txnsession.ErrState, "the transaction must be aborted first")

		require.NoError(t, session.Abort(t.Context()))
		_, err := producer.New(session, kgo.ProducerBatchMaxBytes(4000))
		require.ErrorContains(t, err, "differs from that of another producer", "the higher limit needs a new session")

		session = e.initialized("orders-0")
		require.NoError(t, produceWithLimit(session, 4000))
		require.NoError(t, session.Commit(t.Context()))
		e.requireCommitted("orders", value)
	})
}

func TestRepeatedPublishDuplicatesOnlyAfterAnUnknownOutcome(t *testing.T) {
	for name, c := range map[string]struct {
		lostResponse kmsg.Key
		predicate    func(error) bool
		want         []string
	}{
		"not committed": {kmsg.Produce, txnsession.IsNotCommitted, []string{"tea"}},
		"unknown":       {kmsg.EndTxn, txnsession.IsOutcomeUnknown, []string{"tea", "tea"}},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				pub, err := publisher.New(e.nc, "orders", publisher.Sessions(2))
				require.NoError(t, err)
				defer pub.Close(t.Context())
				require.NoError(t, pub.Initialize(t.Context()))
				publish := func(ctx context.Context) error {
					return pub.Publish(ctx, &kgo.Record{Topic: "orders", Value: []byte("tea")})
				}
				lost := e.cluster.Inject(txntest.Fault{Key: int16(c.lostResponse), Node: txntest.AnyNode, Action: txntest.CutAfter, Times: -1})
				err = publish(e.timeout(time.Second))
				require.True(t, c.predicate(err), "%v", err)
				lost.Remove()

				require.NoError(t, publish(t.Context()))
				time.Sleep(time.Minute) // the bubble's clock
				e.requireCommitted("orders", c.want...)
			})
		})
	}
}

func TestLoopOutlastsARotationOnlyWhileItsCredentialsStayValid(t *testing.T) {
	for _, keepsOld := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			const mechanism = "SCRAM-SHA-256"
			cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "orders", "bills"),
				txntest.Superuser(mechanism, "admin", "secret"))
			cl, err := kgo.NewClient(cluster.Opts()...)
			require.NoError(t, err)
			defer cl.Close()
			alterUsers := func(deleted []kadm.DeleteSCRAM, added ...kadm.UpsertSCRAM) {
				altered, err := kadm.NewClient(cl).AlterUserSCRAMs(t.Context(), deleted, added)
				require.NoError(t, err)
				require.NoError(t, altered.Error())
			}
			user := func(name string) kadm.UpsertSCRAM {
				return kadm.UpsertSCRAM{User: name, Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "secret"}
			}
			order := func() {
				require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr())
				time.Sleep(20 * time.Second) // the bubble's clock
			}

			alterUsers(nil, user("old"))
			nc, err := netclient.New(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.Dialer(testkit.DialerOf(t, cluster.Opts())),
				kgo.SASL(scram.Auth{User: "old", Pass: "secret"}.AsSha256Mechanism()))
			require.NoError(t, err)
			defer nc.Close()
			loop, err := txnloop.New(nc, txnloop.ConsumerGroup("billing", []string{"orders"}), func(context.Context, *txnloop.Tx, []*kgo.Record) error { return nil })
			require.NoError(t, err)
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			ended := make(chan error, 1)
			go func() { ended <- loop.Run(ctx) }()
			order()

			alterUsers(nil, user("new"))
			if !keepsOld {
				alterUsers([]kadm.DeleteSCRAM{{User: "old", Mechanism: kadm.ScramSha256}})
			}
			require.NoError(t, cluster.RestartNode(0)) // the loop needs new connections
			order()
			stop()
			if keepsOld {
				require.NoError(t, <-ended)
				require.EqualValues(t, 2, loop.Stats().Records)
			} else {
				require.ErrorIs(t, <-ended, kerr.SaslAuthenticationFailed)
			}
		})
	}
}
