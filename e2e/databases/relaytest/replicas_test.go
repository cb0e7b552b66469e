package relaytest_test

import (
	"bytes"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

// loseReplica makes each partition of a topic seem to have one replica of two in sync.
func (p *process) loseReplica(topic string) (restore func()) {
	return p.net.Inject(faultnet.Fault{
		Key: kmsg.Metadata.Int16(), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
		Edit: func(_ kmsg.Request, resp kmsg.Response) {
			for _, t := range resp.(*kmsg.MetadataResponse).Topics {
				for i := range t.Partitions {
					if partition := &t.Partitions[i]; t.Topic != nil && *t.Topic == topic {
						partition.Replicas, partition.ISR = []int32{partition.Leader, 9}, []int32{partition.Leader}
					}
				}
			}
		},
	}).Remove
}

// outlastLookups returns once the relay no longer trusts what it has looked up so far.
func (p *process) outlastLookups() {
	expiry := time.Now().Add(time.Second)
	p.await("the lookups to expire", func() bool { return time.Now().After(expiry) })
}

func TestTopicWithTooFewReplicasIsNotWritten(t *testing.T) {
	t.Parallel()
	for name, isKnown := range map[string]bool{"before its lookup": false, "after its lookup": true} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t, dbtest.SQLite)
			s.createTopic("strict", 1, "min.insync.replicas", "2")
			s.send(s.record(pick(isKnown, "strict", s.topic), "key"))
			p := s.start()
			p.awaitRows(0)
			restore := p.loseReplica("strict")
			p.outlastLookups()
			requireWaits(p, "strict", kerr.NotEnoughReplicas, restore)
		})
	}
}

func TestChangesOfMinInSyncReplicasAreNoticed(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.createTopic("strict", 1, "min.insync.replicas", "1")
	s.send(s.record("strict", "key"))
	p := s.process()
	p.loseReplica("strict")
	p.start().awaitRows(0)
	s.configureTopic("strict", "min.insync.replicas", "2")
	p.outlastLookups()
	requireWaits(p, "strict", kerr.NotEnoughReplicas, func() { s.configureTopic("strict", "min.insync.replicas", "1") })
}

func TestLookupDoesNotWaitForASilentBroker(t *testing.T) {
	s := newShop(t, dbtest.SQLite, txntest.NumBrokers(2))
	s.add(1)
	p := s.processAs([]kgo.Opt{kgo.RequestTimeoutOverhead(10 * time.Minute)}, outbox.Timeout(10*time.Minute)).start()
	p.awaitRows(0)
	p.outlastLookups()
	var mu sync.Mutex
	var asked []int32
	silent := p.net.Inject(faultnet.Fault{
		Key: kmsg.Metadata.Int16(), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay,
		Match: func(r faultnet.Request) bool {
			mu.Lock()
			defer mu.Unlock()
			if !bytes.Contains(r.Body, []byte(s.topic)) {
				return false
			}
			asked = append(asked, r.Node)
			return len(asked) == 1
		},
	})
	s.add(1)
	p.await("the lookup to ask the other broker", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return slices.Contains(asked, 0) && slices.Contains(asked, 1)
	})
	require.Equal(t, 1, silent.Hits())
	silent.Remove() // the silent broker may be the coordinator, for which the batch must wait
	s.verify()
}

func TestTopicThatLacksAReplicaIsWrittenIfItsConfigsAreHidden(t *testing.T) {
	s := newShop(t, dbtest.SQLite)
	s.configureTopic(s.topic, "min.insync.replicas", "2")
	p := s.process()
	p.loseReplica(s.topic)
	hidden := p.net.Inject(faultnet.Fault{
		Key: kmsg.DescribeConfigs.Int16(), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
		Edit: func(_ kmsg.Request, resp kmsg.Response) {
			if r := &resp.(*kmsg.DescribeConfigsResponse).Resources[0]; r.ResourceName == s.topic {
				r.ErrorCode, r.Configs = kerr.TopicAuthorizationFailed.Code, nil
			}
		},
	})
	s.add(3)
	p.start().awaitRows(0)
	s.verify()
	require.Positive(t, hidden.Hits())
}

func TestStatusNamesTheTopicsWhereATransactionCannotEnd(t *testing.T) {
	t.Parallel()
	for name, timeout := range map[string]time.Duration{"after the Timeout": 2 * time.Second, "before it": 10 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			s := newShop(t, dbtest.SQLite)
			s.add(1)
			p := s.start(outbox.Timeout(timeout))
			p.awaitRows(0)
			resume := s.cluster.StallMarkers()
			s.add(1)
			s.awaitState("PrepareCommit", "PrepareAbort")
			s.add(1)
			p.awaitText(`"relay"]: restore the leaders and in-sync replicas`)
			resume()
			s.verify()
		})
	}
}

// awaitState waits until the relay's transactional ID has one of the states.
func (s *shop) awaitState(states ...string) {
	s.Helper()
	admin := s.admin()
	s.await(fmt.Sprint("the state ", states), func() bool {
		described, err := admin.DescribeTransactions(s.Context(), s.name)
		return err == nil && slices.Contains(states, described[s.name].State)
	})
}

// A real coordinator cannot abort a transaction that has tried such a topic, so one attempt would stop all others.
func TestKafkaTopicWithTooFewReplicasHoldsUpOnlyItsRows(t *testing.T) {
	c := kafkatest.Own(t, kafkatest.ThreeNodes()) // not in parallel, or three brokers would starve the other tests
	s := shopIn(t, dbtest.New(t, dbtest.SQLite)).migrate()
	s.clientOpts, s.name, s.topic = c.Opts(), kafkatest.UniqueID(t), kafkatest.Topic(t, c, 2)
	strict := kafkatest.Topic(t, c, 1)
	// A leader elected with too few replicas in sync cannot advance its high watermark. If that lags,
	// the leader answers OFFSET_NOT_AVAILABLE until the repair, and the test could not read the topic.
	require.NoError(t, c.MoveLeader(t.Context(), strict, 0, 1))
	s.configureTopic(strict, "min.insync.replicas", "3")
	s.send(s.record(strict, "key"))
	p := s.start()
	p.awaitRows(0)
	s.await("the commit to complete", func() bool { // or the next coordinator would write its markers again
		txn, err := kafkatest.DescribeTxn(t.Context(), c, s.name)
		return err == nil && txn.State == "CompleteCommit"
	})

	require.NoError(t, c.Kill(3))
	client, req := s.client(), kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &strict}}
	for _, node := range []int{1, 2} {
		s.await("the replica to be out of sync", func() bool {
			resp, err := req.RequestWith(t.Context(), client.Broker(node))
			return err == nil && len(resp.Topics[0].Partitions[0].ISR) == 2
		})
	}
	p.outlastLookups()
	requireWaits(p, strict, kerr.NotEnoughReplicas, func() { require.NoError(t, c.Restart(t.Context(), 3)) })
}
