package txnsession_test

import (
	"context"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// A partition has one writer and one series of sequence numbers, whether or not its topic
// ID is known: a broker does not distinguish a topic from a recreated one of the same
// name.
func TestOwnPartition(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		one, err := s.Enlist(&part{flush: func(context.Context) error { return nil }}, txnsession.PhaseSend)
		require.NoError(t, err)
		two, err := s.Enlist(&part{}, txnsession.PhaseSend)
		require.NoError(t, err)
		for partition, ids := range [][2][16]byte{{{}, {}}, {{}, {1}}, {{1}, {}}} {
			own := func(txn *txnsession.Txn, id [16]byte) (int32, error) {
				return txn.Own(k.Ctx(), topic, id, int32(partition))
			}
			seq, err := own(one, ids[0])
			require.NoError(t, err)
			require.Zero(t, seq)
			_, err = own(two, ids[1])
			require.ErrorIs(t, err, txnsession.ErrPartitionOwned)
			one.Advance(topic, ids[0], int32(partition), math.MaxInt32)
			one.Advance(topic, ids[0], int32(partition), 3)
			seq, err = own(one, ids[1])
			require.NoError(t, err)
			require.Equal(t, int32(2), seq, "sequence numbers continue at 0 after MaxInt32")
		}
	})
}

// Before TV2 the numbers continue in the next transaction, also if the topic ID
// is known only by then.
func TestSequenceNumbersAcrossTransactions(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s := k.ready("id")
		for i, value := range []string{"one", "two"} {
			id := [16]byte{byte(i)}
			require.NoError(t, s.Begin(k.Ctx()))
			txn, err := s.Enlist(&part{}, txnsession.PhaseSend)
			require.NoError(t, err)
			seq, err := txn.Own(k.Ctx(), topic, id, 0)
			require.NoError(t, err)
			_, err = k.produce(k.Ctx(), "id", txn, 0, seq, value)
			require.NoError(t, err)
			txn.Advance(topic, id, 0, 1)
			require.NoError(t, s.Commit(k.Ctx()))
		}
		require.Equal(t, []string{"one", "two"}, k.committed())
	})
}

// A writer's cached topic ID may be that of a deleted topic, until it learns the new one. The
// witness must be of the new topic.
func TestWitnessOfATopicThatWasMadeAgain(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		for range 20 { // chance must not decide
			s := k.begun("id")
			txn, err := s.Enlist(&part{}, txnsession.PhaseSend)
			require.NoError(t, err)
			for _, id := range [][16]byte{{1}, {2}} {
				_, err = txn.Own(k.Ctx(), topic, id, 0)
				require.NoError(t, err)
			}
			txn.Wrote(topic, 0, 0)
			p, err := s.Prepare(k.Ctx())
			require.NoError(t, err)
			require.Equal(t, [16]byte{2}, p.Witness.TopicID)
		}
	})
}

func TestAddPartitions(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		s := k.ready("id")
		partitions := map[string][]int32{topic: {0, 1}}
		require.ErrorIs(t, s.AddPartitions(k.Ctx(), partitions), txnsession.ErrState)
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, s.AddPartitions(k.Ctx(), partitions))
		require.NoError(t, s.AddPartitions(k.Ctx(), partitions), "known already")
		require.Equal(t, k.old, k.Requests(kmsg.AddPartitionsToTxn) == 1, "TV2 needs no request")
		require.NoError(t, s.Abort(k.Ctx()))
		require.Equal(t, 1, k.Requests(kmsg.EndTxn))
	})
}

// An AddPartitions whose context was canceled continues. Commit waits for the response, and is
// rejected if that is an error.
func TestCommitWaitsForPartitions(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		for _, rejected := range []bool{false, true} {
			s, _ := k.open("id", "r")
			busy := k.inject(kmsg.AddPartitionsToTxn, faultnet.Answer, forever, kerr.ConcurrentTransactions.Code)
			err := s.AddPartitions(k.until(busy, 1), map[string][]int32{topic: {1}})
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.True(t, txnsession.NeverSent(s.Commit(k.until(busy, busy.Hits()+2))), "it waits")
			if rejected {
				k.inject(kmsg.AddPartitionsToTxn, faultnet.Answer, 1, kerr.TopicAuthorizationFailed.Code)
			}
			busy.Remove()
			err = s.Commit(k.Ctx())
			require.Equal(t, rejected, txnsession.IsNotCommitted(err), "%v", err)
			if rejected {
				require.NoError(t, s.Abort(k.Ctx()))
			}
		}
		require.Equal(t, []string{"r"}, k.committed())
	})
}

// One rejected partition fails the others in its request. All errors name that partition.
func TestAddPartitionsNamesTheRejectedOne(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		const culprit = 3
		k.rewrite(kmsg.AddPartitionsToTxn, forever, func(_ kmsg.Request, r kmsg.Response) {
			for _, rt := range r.(*kmsg.AddPartitionsToTxnResponse).Topics {
				for i := range rt.Partitions {
					rp := &rt.Partitions[i]
					rp.ErrorCode = kerr.OperationNotAttempted.Code
					if rp.Partition == culprit {
						rp.ErrorCode = kerr.TopicAuthorizationFailed.Code
					}
				}
			}
		})
		err := s.AddPartitions(k.Ctx(), map[string][]int32{topic: {0, 1, 2, culprit}})
		for _, err := range []error{err, s.Err(), s.Commit(k.Ctx())} {
			require.ErrorIs(t, err, kerr.TopicAuthorizationFailed)
			require.ErrorContains(t, err, `partition 3 of topic "t"`)
			require.True(t, txnsession.IsAbortable(err), "%v", err)
		}
	})
}

func TestAbortWhileAPartitionIsAdded(t *testing.T) {
	onTV0(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		p, err := producer.New(s, kgo.DefaultProduceTopic(topic))
		require.NoError(t, err)
		busy := k.inject(kmsg.AddPartitionsToTxn, faultnet.Answer, forever, kerr.ConcurrentTransactions.Code)
		written := make(chan error, 1)
		p.Produce(k.Ctx(), kgo.StringRecord("r"), func(_ *kgo.Record, err error) { written <- err })
		require.NoError(t, busy.WaitHits(k.Ctx(), 2))
		require.NoError(t, s.Abort(k.Ctx()))
		require.Len(t, written, 1, "promises run before Abort returns")
		require.ErrorIs(t, <-written, kgo.ErrAborting)
	})
}

// The first work of a transaction waits until the markers of the last one are written,
// and no longer than an Abort. An unresponsive coordinator delays it for a second at
// most.
func TestWorkWaitsForMarkers(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "a")
		resume := k.cluster.StallMarkers()
		require.NoError(t, s.Commit(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
		wrote := make(chan error, 1)
		write := func(value string) {
			go func() { wrote <- w.write(1, value) }()
			time.Sleep(500 * time.Millisecond) // the bubble's clock
			require.Empty(t, wrote, "work did not wait for the markers")
		}
		write("b")
		resume()
		require.NoError(t, <-wrote)
		require.NoError(t, s.Commit(k.Ctx()))

		k.inject(kmsg.DescribeTransactions, faultnet.Delay, forever, 0)
		require.NoError(t, s.Begin(k.Ctx()))
		write("c")
		require.NoError(t, s.Abort(k.Ctx()))
		require.Error(t, <-wrote)
		require.NoError(t, s.Begin(k.Ctx()))
		write("d")
		time.Sleep(time.Second) // the bubble's clock
		require.NoError(t, <-wrote)
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"a", "b", "d"}, k.committed())
	})
}

// What a partition costs does not grow with how many the transaction has: the session's lock is
// held meanwhile.
func BenchmarkOwn(b *testing.B) {
	cluster := txntest.NewCluster(b, txntest.NumBrokers(1))
	nc, err := cluster.NewClient()
	require.NoError(b, err)
	defer nc.Close()
	for _, partitions := range []int{100, 1_000, 10_000} {
		b.Run(fmt.Sprint(partitions), func(b *testing.B) {
			s, err := txnsession.New(nc, fmt.Sprint(partitions))
			require.NoError(b, err)
			defer s.Close(b.Context())
			require.NoError(b, s.Initialize(b.Context()))
			for b.Loop() {
				require.NoError(b, s.Begin(b.Context()))
				txn, err := s.Enlist(&part{}, txnsession.PhaseSend)
				require.NoError(b, err)
				for p := range partitions {
					if _, err := txn.Own(b.Context(), topic, [16]byte{1}, int32(p)); err != nil {
						b.Fatal(err)
					}
				}
				require.NoError(b, s.Abort(b.Context()))
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*partitions), "ns/partition")
		})
	}
}
