package txnsession_test

import (
	"errors"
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
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Invariant 5: once another session has taken over, every call gives the same error and sends
// nothing.
func TestFencedSessionSendsOnlyQueries(t *testing.T) {
	t.Parallel()
	eachAnd28(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "lost")
		owner := k.takeOver("id")
		err := s.Commit(k.Ctx())
		require.True(t, k.reportsTakeover(err) && txnsession.IsFatal(err) && txnsession.IsNotCommitted(err), "%v", err)
		require.Equal(t, txnsession.StateFatalError, s.State())
		require.False(t, s.Reusable())
		k.Net.Reset()
		for name, call := range map[string]func() error{
			"produce":    func() error { return w.write(0, "x") },
			"offsets":    func() error { return k.sendOffsets(k.Ctx(), s) },
			"partitions": func() error { return s.AddPartitions(k.Ctx(), map[string][]int32{k.Topic: {1}}) },
			"prepare":    func() error { _, err := s.Prepare(k.Ctx()); return err },
			"commit":     func() error { return s.Commit(k.Ctx()) },
			"abort":      func() error { return s.Abort(k.Ctx()) },
			"begin":      func() error { return s.Begin(k.Ctx()) },
			"initialize": func() error { return s.Initialize(k.Ctx()) },
			"heartbeat":  func() error { return s.Heartbeat(k.Ctx()) },
		} {
			err := call()
			require.True(t, k.reportsTakeover(err) && txnsession.IsFatal(err), "%s: %v", name, err)
			require.ErrorIs(t, err, txnsession.ErrState, name)
		}
		require.NoError(t, s.Close(k.Ctx()))
		require.Empty(t, k.Net.Log())
		k.commitNext(owner, "owner's")
		require.Equal(t, []string{"owner's"}, k.committed())
	})
}

// A response that proves another owner also counts if the transaction had failed before it came:
// the session sends no EndTxn.
func TestFencedAfterTheTransactionHadFailed(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "lost")
		requested, respond := make(chan struct{}), make(chan struct{})
		k.rewrite(kmsg.AddPartitionsToTxn, 1, func(_ kmsg.Request, r kmsg.Response) {
			close(requested)
			<-respond
			r.(*kmsg.AddPartitionsToTxnResponse).Topics[0].Partitions[0].ErrorCode = kerr.ProducerFenced.Code
		})
		added := make(chan error, 1)
		go func() { added <- s.AddPartitions(k.Ctx(), map[string][]int32{k.Topic: {1}}) }()
		<-requested
		w.txn.Fail(kerr.MessageTooLarge)
		k.takeOver("id")
		close(respond)
		require.True(t, txnsession.IsFenced(<-added))
		require.True(t, txnsession.IsFenced(s.Abort(k.Ctx())))
		require.Zero(t, k.Net.Requests(int16(kmsg.EndTxn)))
	})
}

// A second Initialize of an old owner must not reach the coordinator: it would abort the
// successor's open transaction before it looks at the epoch.
func TestInitializeOfAnOldOwnerLeavesTheTransactionOpen(t *testing.T) {
	t.Parallel()
	eachAnd28(t, func(t *testing.T, k *kit) {
		for _, id := range []string{"idle", "open"} {
			old, _ := k.open(id, "old")
			require.NoError(t, old.Commit(k.Ctx()))
			owner := k.takeOver(id)
			require.NoError(t, owner.Begin(k.Ctx()))
			if id == "open" {
				require.NoError(t, k.writer(owner).write(0, "owner's"))
			}
			inits := k.Requests(kmsg.InitProducerID)
			err := old.Initialize(k.Ctx())
			require.True(t, k.reportsTakeover(err) && txnsession.IsFatal(err), "%v", err)
			if !k.before30 {
				require.True(t, txnsession.NeverSent(err), "%v", err)
				require.ErrorContains(t, err, "another session has taken over "+old.TransactionalID())
			}
			require.Equal(t, inits, k.Requests(kmsg.InitProducerID))
			require.NoError(t, owner.Commit(k.Ctx()))
		}
		require.Equal(t, []string{"old", "old", "owner's"}, k.committed())
	})
}

// The coordinator shows an abort at the next epoch. After a commit without a response, that is
// another owner's abort: it does not prove that ours was not committed.
func TestAbortOfAnotherOwnerIsNotOurTimeout(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "ours")
		k.leaveUnresolved(s, faultnet.CutAfter)
		owner := k.takeOver("id")
		require.NoError(t, owner.Begin(k.Ctx()))
		require.NoError(t, k.writer(owner).write(1, "aborted"))
		require.NoError(t, owner.Abort(k.Ctx()))
		require.Equal(t, []string{"ours"}, k.committed())
		err := s.Commit(k.Ctx())
		require.False(t, txnsession.IsNotCommitted(err), "%v", err)
		require.Error(t, s.Abort(k.Ctx()))
		k.commitNext(owner, "owner's") // it was not fenced in turn
	})
}

// An Initialize is canceled while its request is in flight, and a new session of the same
// process replaces the old one. The old request must not arrive last: it would fence the
// new session.
func TestLateInitializeDoesNotFenceTheNextSession(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		for id, opts := range map[string][]txnsession.Opt{"shared": nil, "own": {txnsession.OwnConnection()}} {
			held := k.inject(kmsg.InitProducerID, faultnet.DelayRequest, 1, 0)
			require.Error(t, k.session(id, opts...).Initialize(k.until(held, 1)))

			s := k.session(id, opts...)
			done := make(chan error, 1)
			go func() { done <- s.Initialize(k.Ctx()) }()
			require.Eventually(t, func() bool { return len(k.initsOf(id)) == 2 }, time.Minute, time.Millisecond, "the new session's request is written")
			inits := k.initsOf(id)
			require.Equal(t, inits[0].Conn, inits[1].Conn, "%s: a broker takes the requests of a connection in order", id)
			held.Release()
			require.NoError(t, <-done)
			k.commitNext(s, id)
		}
	})
}

// An Initialize that is still being retried is over before the next one of the ID begins, so
// that the session that came last has the ID.
func TestInitializesOfOneIDTakeTurns(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		busy := k.inject(kmsg.InitProducerID, faultnet.Answer, forever, kerr.ConcurrentTransactions.Code)
		initialize := func(s *txnsession.Session) chan error {
			done := make(chan error, 1)
			go func() { done <- s.Initialize(k.Ctx()) }()
			time.Sleep(time.Second) // the bubble's clock
			return done
		}
		one := initialize(k.session("id", txnsession.TransactionTimeout(time.Second)))
		s := k.session("id")
		two := initialize(s)
		for _, r := range k.initsOf("id") {
			req, err := r.Decode()
			require.NoError(t, err)
			requireTagged(t, time.Second, req.(*kmsg.InitProducerIDRequest).TransactionTimeoutMillis) // else the second has overtaken the first
		}
		busy.Remove()
		require.NoError(t, <-one)
		require.NoError(t, <-two)
		k.commitNext(s, "r")
	})
}

// The response to a later Initialize is lost, and the coordinator restarts. It no longer
// knows which epoch came before, and rejects it although there is no other session. Near
// the last epoch it returns UNKNOWN_SERVER_ERROR instead, each time.
func TestRejectedEpochIsNoFenceAfterALostResponse(t *testing.T) {
	for _, code := range []*kerr.Error{kerr.ProducerFenced, kerr.UnknownServerError} {
		t.Run(code.Message, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				s := k.ready("id", txnsession.ForLoop()) // its timeout has no tag
				lost := k.inject(kmsg.InitProducerID, faultnet.CutAfter, 1, 0)
				cut := k.inject(kmsg.InitProducerID, faultnet.Refuse, forever, 0)
				require.Error(t, s.Initialize(k.until(cut, 1)))
				require.Equal(t, 1, lost.Hits())
				cut.Remove()
				rejected := k.inject(kmsg.InitProducerID, faultnet.Answer, forever, code.Code)
				err := s.Initialize(k.Ctx())
				require.ErrorIs(t, err, code)
				require.True(t, txnsession.IsFatal(err) && !txnsession.IsFenced(err), "%v", err)
				rejected.Remove()
				require.NoError(t, k.session("id").Initialize(k.Ctx()))
			})
		})
	}
}

// The coordinator has forgotten an ID that was idle for long. A session that has a successor by
// now is fenced, and one without is only of no more use.
func TestForgottenOrTakenOver(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.DescribeTransactions)
	spec := kafkatest.Latest()
	spec.Overrides = "transactional.id.expiration.ms=1000\ntransaction.remove.expired.transaction.cleanup.interval.ms=500"
	onOwnKafka(t, spec, func(t *testing.T, k *kit) {
		type idle struct {
			s    *txnsession.Session
			call func() error
		}
		sessions := make(map[string]idle)
		for _, id := range []string{"forgotten", "taken over"} {
			s := k.ready("produce, " + id)
			p, err := producer.New(s, kgo.DefaultProduceTopic(k.Topic))
			require.NoError(t, err)
			defer p.Close(k.Ctx())
			sessions[id+", produce"] = idle{s, func() error { return p.ProduceSync(k.Ctx(), kgo.StringRecord("r")).FirstErr() }}
			s = k.ready("send offsets, " + id)
			sessions[id+", send offsets"] = idle{s, func() error { return k.sendOffsets(k.Ctx(), s) }}
		}
		for _, s := range sessions {
			require.Eventually(t, func() bool {
				return errors.Is(kerr.ErrorForCode(k.describe(s.s.TransactionalID()).ErrorCode), kerr.TransactionalIDNotFound)
			}, time.Minute, 50*time.Millisecond, "the ID expires")
		}
		for name, idle := range sessions {
			fenced := name[0] == 't'
			if fenced {
				next := k.takeOver(idle.s.TransactionalID())
				require.NoError(t, next.Begin(k.Ctx()))
				require.NoError(t, k.writer(next).write(1, "successor's")) // keeps the ID from expiring again
				defer func() { require.NoError(t, next.Commit(k.Ctx())) }()
			}
			require.NoError(t, idle.s.Begin(k.Ctx()))
			err := idle.call()
			require.True(t, txnsession.IsFatal(err), "%s: %v", name, err)
			require.Equal(t, fenced, txnsession.IsFenced(err), "%s: %v", name, err)
		}
	})
}

// docs/transactions.md advises an ID for each running instance, and docs/errors.md no new session after a fence.
func TestRunningInstancesNeedTheirOwnIDs(t *testing.T) {
	for name, c := range map[string]struct {
		secondID       string
		recreatesFirst bool
		want           string
	}{
		"own IDs":                       {"orders-1", false, "tea cake"},
		"same ID":                       {"orders-0", false, "cake"},
		"a new session after the fence": {"orders-0", true, ""},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				first := e.Initialized("orders-0")
				e.Begin(first, "tea")
				second := e.Initialized(c.secondID)
				e.Begin(second, "cake")

				err := first.Commit(t.Context())
				if c.secondID == "orders-0" {
					require.True(t, txnsession.IsFenced(err) && txnsession.IsFatal(err), "%v", err)
					require.False(t, mayCreateNewSession(err))
				} else {
					require.NoError(t, err)
				}

				if c.recreatesFirst {
					e.Initialized("orders-0")
					err = second.Commit(t.Context())
					require.True(t, txnsession.IsFenced(err), "%v", err)
				} else {
					require.NoError(t, second.Commit(t.Context()))
				}
				e.RequireOrders(c.want)
			})
		})
	}
}

// docs/migrating.md advises keeping the transactional IDs of a program without a consumer group.
func TestASessionFencesAnOldProcessOnlyWithItsTransactionalID(t *testing.T) {
	for id, want := range map[string][]string{"orders-0": {"new"}, "another": {"old", "new"}} {
		bubble.Run(t, func(t *testing.T, e *bubble.Env) {
			old := e.BeginWithKgo("orders-0")
			session := e.Initialized(id)
			e.Begin(session, "new")
			require.NoError(t, session.Commit(t.Context()))
			err := old.EndTransaction(t.Context(), kgo.TryCommit)
			require.Equal(t, id == "orders-0", err != nil, "%v", err)
			e.RequireCommitted("orders", want...)
		})
	}
}

// The application "audit" is configured by mistake with a transactional ID of "shop".
// docs/security.md advises granting each prefix to one application.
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
						kfake.User("PLAIN", "audit", "p", write(ids, bubble.IfFollowed(isFollowed, "audit-", "shop-")))))
				as := func(user string) *bubble.Env {
					nc, err := netclient.New(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.Dialer(testkit.DialerOf(t, cluster.Opts())),
						kgo.SASL(plain.Auth{User: user, Pass: "p"}.AsMechanism()))
					require.NoError(t, err)
					t.Cleanup(nc.Close)
					return &bubble.Env{T: t, Cluster: cluster, Client: nc}
				}
				shop := as("shop")
				session := shop.Initialized("shop-0")
				shop.Begin(session, "tea")

				err := as("audit").NewSession("shop-0").Initialize(t.Context())
				require.ErrorIs(t, err, bubble.IfFollowed[error](isFollowed, kerr.TransactionalIDAuthorizationFailed, nil))
				require.Equal(t, !isFollowed, txnsession.IsFenced(session.Commit(t.Context())))
				shop.RequireOrders(bubble.IfFollowed(isFollowed, "tea", ""))
			})
		})
	}
}
