package txntest_test

import (
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txntest"
)

// disconnects is how often a test repeats a disconnect, which races with the request before it.
const disconnects = 10

// oneNodeInBubble runs a test with a simulated clock, on a cluster with the topic t.
func oneNodeInBubble(t *testing.T, test func(*testing.T, *txntest.Cluster), opts ...txntest.Opt) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { test(t, oneNode(t, append(opts, txntest.InMemory())...)) })
}

func wireFormat(req kmsg.Request) []byte {
	return kmsg.NewRequestFormatter().AppendRequest(nil, req, 1)
}

// sendUnread writes to node 0 on a new connection, and reads no response.
func sendUnread(t *testing.T, c *txntest.Cluster, frame []byte) net.Conn {
	t.Helper()
	conn, err := testkit.DialerOf(t, c.Opts())(t.Context(), "tcp", c.ListenAddrs()[0])
	require.NoError(t, err)
	_, err = conn.Write(frame)
	require.NoError(t, err)
	return conn
}

// sendAndDie is a client that is killed right after a write. It returns once the cluster is idle.
func sendAndDie(t *testing.T, c *txntest.Cluster, frame []byte) {
	t.Helper()
	require.NoError(t, sendUnread(t, c, frame).Close())
	synctest.Wait()
}

func firstProduce(id string, o owner) kmsg.Request {
	return &kmsg.ProduceRequest{
		Version: 12, TransactionID: &id, Acks: -1,
		Topics: []kmsg.ProduceRequestTopic{{Topic: "t", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: encode(o, 0, "dead")}}}},
	}
}

func TestKilledWritersFirstRequestBeginsATransactionThatTimesOut(t *testing.T) {
	t.Parallel()
	for name, request := range map[string]func(id string, o owner) kmsg.Request{
		"Produce": firstProduce,
		"AddPartitionsToTxn": func(id string, o owner) kmsg.Request {
			return &kmsg.AddPartitionsToTxnRequest{
				Version: 3, TransactionalID: id, ProducerID: o.id, ProducerEpoch: o.epoch,
				Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: "t", Partitions: []int32{0}}},
			}
		},
		"AddOffsetsToTxn": func(id string, o owner) kmsg.Request {
			return &kmsg.AddOffsetsToTxnRequest{Version: 3, TransactionalID: id, ProducerID: o.id, ProducerEpoch: o.epoch, Group: "g"}
		},
		"TxnOffsetCommit": func(id string, o owner) kmsg.Request {
			return &kmsg.TxnOffsetCommitRequest{
				Version: 5, TransactionalID: id, ProducerID: o.id, ProducerEpoch: o.epoch, Group: "g", Generation: -1,
				Topics: []kmsg.TxnOffsetCommitRequestTopic{{Topic: "t", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: 1}}}},
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
				for i := range disconnects {
					r := newRaw(t, c, fmt.Sprint("id", i))
					sendAndDie(t, c, wireFormat(request(r.id, r.init())))
					require.Equal(t, "Ongoing", r.describe().State)
					c.Advance(r.timeout)
					require.Equal(t, "CompleteAbort", r.describe().State)
				}
				produceTo(t, c.Opts(), "t", 0, "later")
				require.Equal(t, []string{"later"}, committed(t, c))
			})
		})
	}
}

func TestSuccessorAbortsTheRecordOfAKilledWriter(t *testing.T) {
	t.Parallel()
	oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
		r := newRaw(t, c, "id")
		var want []string
		for range disconnects {
			sendAndDie(t, c, wireFormat(firstProduce(r.id, r.init())))
			successor := r.init()
			r.work(successor, 0, "successor", 5)
			code, _ := r.endTxn(successor, true, 5)
			require.Zero(t, code)
			want = append(want, "successor")
		}
		require.Equal(t, want, committed(t, c))
	})
}

func TestKilledWritersLastRequestEndsTheTransaction(t *testing.T) {
	t.Parallel()
	for state, request := range map[string]func(id string, o owner) kmsg.Request{
		"CompleteCommit": func(id string, o owner) kmsg.Request {
			return &kmsg.EndTxnRequest{Version: 5, TransactionalID: id, ProducerID: o.id, ProducerEpoch: o.epoch, Commit: true}
		},
		"CompleteAbort": func(id string, _ owner) kmsg.Request {
			return &kmsg.InitProducerIDRequest{Version: 4, TransactionalID: &id, TransactionTimeoutMillis: 1000, ProducerID: -1, ProducerEpoch: -1}
		},
	} {
		t.Run(state, func(t *testing.T) {
			oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
				r := newRaw(t, c, "id")
				for range disconnects {
					o := r.init()
					r.work(o, 0, "x", 5)
					sendAndDie(t, c, wireFormat(request(r.id, o)))
					require.Equal(t, state, r.describe().State)
				}
			})
		})
	}
}

func TestKilledMembersAcknowledgementIsApplied(t *testing.T) {
	t.Parallel()
	oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
		groupConfigs(t, c.Opts(), "g", map[string]string{"share.auto.offset.reset": "earliest"})
		s := shareOn(t, c.Opts(), 0, "g", "t")
		for offset := range int64(disconnects) {
			produceTo(t, c.Opts(), "t", 0, "x")
			require.Equal(t, []got{{0, offset, offset, 1}}, s.fetch(), "the accepted record is not redelivered")
			sendAndDie(t, c, wireFormat(&kmsg.ShareAcknowledgeRequest{
				Version: 1, GroupID: &s.group, MemberID: &s.member, ShareSessionEpoch: s.next,
				Topics: []kmsg.ShareAcknowledgeRequestTopic{acks(s, one(offset, accept))},
			}))
			s.next++
			c.Advance(time.Minute) // past the lock timeout
		}
	})
}

func TestKilledAdminsConfigChangeIsEnforced(t *testing.T) {
	t.Parallel()
	oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
		r := newRaw(t, c, "")
		alter := func(policy string) {
			sendAndDie(t, c, wireFormat(&kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
				ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t",
				Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "cleanup.policy", Value: &policy}},
			}}}))
		}
		for range disconnects {
			alter("compact")
			require.Error(t, produceWithoutKey(r))
			alter("delete")
			require.NoError(t, produceWithoutKey(r))
		}
	})
}

func produceWithoutKey(r *raw) error {
	r.t.Helper()
	return r.cl.ProduceSync(r.t.Context(), &kgo.Record{Topic: r.topic}).FirstErr()
}

func TestTruncatedRequestIsNotApplied(t *testing.T) {
	t.Parallel()
	oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
		r := newRaw(t, c, "id")
		frame := wireFormat(firstProduce(r.id, r.init()))
		sendAndDie(t, c, frame[:len(frame)-1])
		require.Equal(t, "Empty", r.describe().State)
		ends, err := kadm.NewClient(r.cl).ListEndOffsets(t.Context(), "t")
		require.NoError(t, err)
		require.Zero(t, ends["t"][0].Offset)
	})
}

func TestCloseDoesNotWaitForAFetch(t *testing.T) {
	t.Parallel()
	oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
		fetch := wireFormat(&kmsg.FetchRequest{
			Version: 4, MaxWaitMillis: 60_000, MinBytes: 1, MaxBytes: 1 << 20,
			Topics: []kmsg.FetchRequestTopic{{Topic: "t", Partitions: []kmsg.FetchRequestTopicPartition{{CurrentLeaderEpoch: -1, PartitionMaxBytes: 1 << 20}}}},
		})
		sendAndDie(t, c, fetch)
		defer sendUnread(t, c, fetch).Close()
		synctest.Wait()
		began := time.Now()
		c.Close()
		require.Zero(t, time.Since(began))
	})
}

// A late InitProducerId aborts the open transaction, as on Kafka, unless the node that read it was killed.
func TestRequestOutlivesItsClientButNotItsNode(t *testing.T) {
	t.Parallel()
	for isKilled, want := range map[bool]string{false: "CompleteAbort", true: "Ongoing"} {
		t.Run(fmt.Sprint("killed=", isKilled), func(t *testing.T) {
			oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
				id := "id"
				first := newRaw(t, c, id).init()
				reached, resume := make(chan struct{}), make(chan struct{})
				c.DelayACLCheck(reached, resume)
				sendAndDie(t, c, wireFormat(&kmsg.InitProducerIDRequest{
					Version: 4, TransactionalID: &id, TransactionTimeoutMillis: 60_000, ProducerID: first.id, ProducerEpoch: first.epoch,
				}))
				<-reached
				if isKilled {
					require.NoError(t, c.RestartNode(0))
				}
				r := newRaw(t, c, id)
				require.Zero(t, r.add(r.init()))
				close(resume)
				synctest.Wait()
				require.Equal(t, want, r.describe().State)
			})
		})
	}
}
