package shareconsumer_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// The leaders move again and again. Each record is returned once.
func TestLeaderMoves(t *testing.T) {
	embedded(t, func(k *kit) {
		c := k.consumer()
		seen := make(map[string]int)
		for round := range 6 {
			k.produce(30)
			for len(seen) < k.sent {
				b, err := c.Poll(k.Ctx(), 10)
				require.NoError(k, err)
				for _, r := range b.Records {
					seen[string(r.Value)]++
					r.Ack(kgo.AckAccept)
				}
			}
			k.flush(c)
			for p := range int32(partitions) {
				require.NoError(k, k.emb.MoveLeader(k.Topic, p, (p+int32(round))%3))
			}
		}
		for v, n := range seen {
			require.Equal(k, 1, n, v)
		}
	}, txntest.NumBrokers(3))
}

// Brokers die and come back. The consumer continues.
func TestNodeRestarts(t *testing.T) {
	embedded(t, func(k *kit) {
		c := k.consumer()
		seen := make(map[string]bool)
		for round := range int32(3) {
			k.produce(30)
			if round > 0 {
				require.NoError(k, k.emb.KillNode(round))
			}
			for len(seen) < k.sent {
				b, err := c.Poll(k.Ctx(), 10)
				require.NoError(k, err)
				for _, r := range b.Records {
					seen[string(r.Value)] = true
					r.Ack(kgo.AckAccept)
				}
			}
			if round > 0 {
				require.NoError(k, k.emb.RestartNode(round))
			}
		}
	}, txntest.NumBrokers(3))
}

// A response says that its first partition has another leader, and has records of the
// other partitions. The consumer reads all of the response before it sends the next fetch.
func TestMovedInTheMiddleOfAResponse(t *testing.T) {
	embedded(t, func(k *kit) {
		k.lead(0)
		k.produce(partitions)
		c := k.consumer(shareconsumer.MaxRecords(100))
		c.MarkAcks(kgo.AckAccept, k.poll(c, partitions)...)
		k.flush(c)
		k.produce(partitions)
		edited := k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.ShareFetch), Node: 0, Times: 1, Action: faultnet.Rewrite,
			Edit: func(_ kmsg.Request, resp kmsg.Response) {
				parts := resp.(*kmsg.ShareFetchResponse).Topics[0].Partitions
				parts[0].ErrorCode = kerr.NotLeaderForPartition.Code
				parts[0].CurrentLeader.LeaderID, parts[0].CurrentLeader.LeaderEpoch = 1, 1000
				parts[0].Records, parts[0].AcquiredRecords = nil, nil
			},
		})
		before := k.fetchesTo(0)
		recs := k.poll(c, partitions-1)
		require.Equal(k, 1, edited.Hits())
		c.MarkAcks(kgo.AckAccept, recs...)
		k.flush(c) // behind what has left
		require.Equal(k, before+1, k.fetchesTo(0))
	}, txntest.NumBrokers(2))
}

// learn refreshes the netclient's leaders for the topic through a member of another group.
func (k *kit) learn() {
	k.Helper()
	group := k.group
	defer func() { k.group = group }()
	k.group += "-other"
	k.config("share.auto.offset.reset", "earliest")
	recs := k.poll(k.consumer(), partitions)
	require.NotEmpty(k, recs)
}

// The leader moves while the response of the old one is being read. The records in that
// response are not locked any more, so they come once, from the new leader.
func TestResponseOfAFormerLeader(t *testing.T) {
	embedded(t, func(k *kit) {
		k.lead(0)
		k.write("a")
		var first atomic.Bool
		reading, read := make(chan struct{}), make(chan struct{})
		k.nc = k.Client(kgo.WithHooks(&fetchHooks{buffered: make(map[string]int), told: make(map[string]int), call: func() {
			if first.CompareAndSwap(false, true) {
				close(reading)
				<-read
			}
		}}))
		c := k.consumer()
		got := make(chan []*shareconsumer.Record, 1)
		go func() {
			b, _ := c.Poll(k.Ctx(), 1)
			got <- b.Records
		}()
		<-reading
		k.lead(1)
		k.produce(partitions)
		k.learn()
		c.Subscribe(k.Topic) // makes the coordinator resend the assignment
		recs := <-got
		close(read)
		for len(values(recs)) < 1+partitions {
			recs = append(recs, k.poll(c, 1)...)
		}
		require.Len(k, recs, 1+partitions, "each comes once")
		k.nothing(c, 500*time.Millisecond)
	}, txntest.NumBrokers(3))
}
