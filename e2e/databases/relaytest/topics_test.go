package relaytest_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

// requireWaits requires that the rows of a topic wait without holding up those behind them, until it is repaired.
func requireWaits(p *process, topic string, cause error, repair func()) {
	s := p.shop
	s.Helper()
	waiting := s.records(topic, 10)
	s.store(waiting...)
	s.add(10)
	p.awaitRows(10)
	p.await(fmt.Sprintf("the status %q for topic %s", cause, topic), func() bool { // that of a failed send may come first
		err := p.Status().Err
		return errors.Is(err, cause) && strings.Contains(err.Error(), topic)
	})
	s.verifySent()

	repair()
	s.expect(waiting...)
	s.verify()
	p.awaitHealthy()
	require.Zero(s, p.Stats().SetAside)
}

func TestMissingTopicHoldsUpOnlyItsRows(t *testing.T) {
	onEach(t, dbtest.Kinds(), func(s *shop) {
		p := s.start(smallBatches)
		requireWaits(p, "later", kerr.UnknownTopicOrPartition, func() {
			require.EqualValues(s, 1, p.Stats().Recoveries, "a transaction has failed")
			s.createTopic("later", 1)
		})
	})
}

func TestIdleRelaySendsAKeyToItsNewPartition(t *testing.T) {
	const key = "d" // belongs to partition 1 of two
	s := newShop(t, dbtest.SQLite, txntest.SeedTopics(1, "growing"))
	s.store(s.record("growing", key))
	p := s.start(eager)
	p.awaitRows(0)

	grown, err := s.admin().UpdatePartitions(t.Context(), 2, "growing")
	require.NoError(t, err)
	require.NoError(t, grown.Error())
	<-door.Of(p.nc).RefreshTopics("growing")
	s.store(s.record("growing", key))
	p.awaitRows(0)

	var partitions []int32
	for _, r := range s.committed("growing") {
		partitions = append(partitions, r.Partition)
	}
	require.ElementsMatch(t, []int32{0, 1}, partitions)
}

func TestTopicDeletedAfterItsLookupHoldsUpOnlyItsRows(t *testing.T) {
	s := newShop(t, dbtest.SQLite, txntest.SeedTopics(1, "doomed"))
	s.store(s.record("doomed", "key"))
	p := s.start(outbox.Timeout(3 * time.Second))
	p.awaitRows(0)
	s.deleteTopic("doomed")
	requireWaits(p, "doomed", kerr.UnknownTopicOrPartition, func() { s.createTopic("doomed", 1) })
}

func TestLeaderlessTopicHoldsUpOnlyItsRows(t *testing.T) {
	t.Parallel()
	for name, isKnown := range map[string]bool{"before its lookup": false, "after its lookup": true} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t, dbtest.SQLite, txntest.SeedTopics(1, "offline"))
			p := s.start(outbox.Timeout(3 * time.Second))
			first := s.record(pick(isKnown, "offline", s.topic), "key")
			s.store(first)
			p.awaitRows(0)
			if !isKnown {
				s.expect(first)
			}
			restore, err := s.cluster.TakeOffline("offline", 0)
			require.NoError(t, err)
			requireWaits(p, "offline", kerr.LeaderNotAvailable, func() {
				if restore(); isKnown {
					s.expect(first)
				}
			})
		})
	}
}

func TestForbiddenTopicHoldsUpOnlyItsRows(t *testing.T) {
	allow := func(kind kmsg.ACLResourceType, name string, op kmsg.ACLOperation) kfake.ACL {
		return kfake.ACL{Resource: kind, Name: name, Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: op, Allow: true}
	}
	const topic = kmsg.ACLResourceTypeTopic
	s := newShop(t, dbtest.SQLite, txntest.SeedTopics(1, "secret"), txntest.Superuser("PLAIN", "admin", "admin"),
		txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("PLAIN", "shop", "shop",
			allow(kmsg.ACLResourceTypeTransactionalId, "relay", kmsg.ACLOperationWrite),
			allow(topic, "relay", kmsg.ACLOperationAll), allow(topic, "orders", kmsg.ACLOperationWrite), allow(topic, "secret", kmsg.ACLOperationDescribe))))
	seeds := kgo.SeedBrokers(s.cluster.ListenAddrs()...)
	s.cluster = nil // its clients are the superuser
	p := s.processAs([]kgo.Opt{seeds, kgo.SASL(plain.Auth{User: "shop", Pass: "shop"}.AsMechanism())}).start()
	requireWaits(p, "secret", kerr.TopicAuthorizationFailed, func() {
		require.ErrorContains(t, p.Status().Err, `WRITE ACL on topic "secret"`)
		req, acl := kmsg.NewPtrCreateACLsRequest(), kmsg.NewCreateACLsRequestCreation()
		acl.ResourceType, acl.ResourceName, acl.ResourcePatternType = topic, "secret", kmsg.ACLResourcePatternTypeLiteral
		acl.Principal, acl.Host, acl.Operation, acl.PermissionType = "User:shop", "*", kmsg.ACLOperationWrite, kmsg.ACLPermissionTypeAllow
		req.Creations = append(req.Creations, acl)
		_, err := req.RequestWith(t.Context(), s.client())
		require.NoError(t, err)
	})
}

func TestRowForTheReceiptsTopicIsNeverSent(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.store(s.record(s.name, "intruder"))
	s.add(3)
	p := s.start()
	p.awaitRows(1)
	p.await("an error", func() bool { return p.Status().Err != nil })
	require.ErrorContains(t, p.Status().Err, "the topic of the relay's receipts")
	for _, r := range s.committed(s.name) {
		require.NotEqual(t, "intruder", string(r.Key))
	}

	s.exec(`DELETE FROM {}`)
	p.awaitHealthy()
	s.verify()
}

func TestTopicsAreCreatedAutomaticallyIfTheClientAllowsIt(t *testing.T) {
	s := newShop(t, dbtest.SQLite, txntest.KfakeOpts(kfake.AllowAutoTopicCreation()))
	s.send(s.records("new", 3)...)
	p := s.processAs([]kgo.Opt{kgo.AllowAutoTopicCreation()}).start()
	p.awaitRows(0)
	s.verify()
	requireReceiptsConfigs(s)
}

func requireReceiptsConfigs(s *shop) {
	s.Helper()
	admin := s.admin()
	described, err := admin.DescribeTopicConfigs(s.Context(), s.name)
	require.NoError(s, err)
	configs := make(map[string]string)
	for _, c := range described[0].Configs {
		configs[c.Key] = c.MaybeValue()
	}
	require.Subset(s, configs, map[string]string{"cleanup.policy": "compact", "min.compaction.lag.ms": "604800000", "unclean.leader.election.enable": "false"})
	topics, err := admin.ListTopics(s.Context(), s.name)
	require.NoError(s, err)
	require.Len(s, topics[s.name].Partitions, 1)
}

func TestManyMissingTopicsAreAllNamedAndLetOthersPass(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	const topics = 50
	for i := range topics {
		s.store(s.records(fmt.Sprint("tenant-", i), 4)...)
	}
	s.add(3)
	p := s.start(smallBatches)
	p.awaitRows(4 * topics)
	p.awaitPoll()
	s.verifySent()
	err := p.awaitErr(kerr.UnknownTopicOrPartition)
	for i := range topics {
		require.ErrorContains(t, err, fmt.Sprintf(`"tenant-%d"`, i))
	}

	loaded := p.sql.Inject(sqlfault.Fault{Match: `nonce, topic`})
	p.awaitFailure("find topic", "tenant-0", len(p.events.failuresOf("find topic")))
	p.awaitPoll()
	require.Zero(t, loaded.Hits(), "the rows must stay out while the topic is looked up again")
}

func TestRowsOfAMisspelledTopicCanBeDiscardedOrMoved(t *testing.T) {
	onEach(t, dbtest.Kinds(), func(s *shop) {
		discarded, moved := s.records("ordres", 3), s.record("odrers", "moved")
		s.store(append(discarded, moved)...)
		p := s.start()
		p.raiseFloor(4)

		waiting, err := s.box.Waiting(s.Context(), s.db, "ordres", 2)
		require.NoError(s, err)
		require.Equal(s, []outbox.WaitingRow{
			{ID: 1, Key: discarded[0].Key, Value: discarded[0].Value}, {ID: 2, Key: discarded[1].Key, Value: discarded[1].Value},
		}, waiting)
		_, err = s.box.DiscardTopic(s.Context(), s.db, "ordres ")
		require.ErrorIs(s, err, outbox.ErrInvalid)
		n, err := s.box.DiscardTopic(s.Context(), s.db, "ordres")
		require.NoError(s, err)
		require.EqualValues(s, 3, n)

		s.exec(`UPDATE {} SET topic = ?`, s.topic)
		moved.Topic = s.topic
		s.expect(moved)
		s.verify()
		p.awaitHealthy()
	})
}

// docs/reference/outbox.md advises giving such a topic its own outbox.
func TestTopicThatFailsInATransactionBlocksOnlyItsOwnOutbox(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.createTopic("fragile", 1)
	own := shopIn(t, s.database).migrate()
	own.cluster, own.clientOpts, own.name = s.cluster, s.clientOpts, "fragile-relay"
	own.store(own.record("fragile", "fails"), own.record(s.topic, "shares the outbox"))
	blocked := own.process(outbox.ProducerOpts(kgo.ProducerBatchCompression(kgo.NoCompression()))) // so that the fault finds the key
	fault := blocked.failProduces("fails", kerr.NotEnoughReplicas, faultnet.Forever)
	blocked.start()
	own.awaitHit(fault)

	s.add(3)
	s.drain()
	s.verify()
	require.Equal(t, 2, own.rows(), "both rows of the blocked outbox wait")
	fault.Remove()
}
