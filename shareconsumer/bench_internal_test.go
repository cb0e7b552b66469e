package shareconsumer

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

// What it takes to read the records of a fetch, for each record.
func BenchmarkAcquire(b *testing.B) {
	for _, headers := range []int{0, 2} {
		b.Run(fmt.Sprintf("headers=%d", headers), func(b *testing.B) {
			const n = 500
			rp := fetchedBatch(b, n, headers)
			nc, err := netclient.New(kgo.SeedBrokers("127.0.0.1:1")) // never dialed
			require.NoError(b, err)
			defer nc.Close()
			c, err := New(nc, "group", Topics("topic"))
			require.NoError(b, err)
			pr := &c.proto
			p := pr.node(0).partition(partitionKey{}, "topic")
			b.ReportAllocs()
			for b.Loop() {
				if got := pr.decodePartition(p, rp, time.Now()); len(got.recs) != n {
					b.Fatal(len(got.recs))
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/n, "ns/record")
		})
	}
}

// fetchedBatch returns a broker's response with n acquired records of 100 bytes.
func fetchedBatch(b *testing.B, n, headers int) *kmsg.ShareFetchResponseTopicPartition {
	b.Helper()
	cluster := txntest.NewCluster(b, txntest.NumBrokers(1), txntest.SeedTopics(1, "topic"))
	cl, err := kgo.NewClient(append(cluster.Opts(), kgo.ProducerLinger(time.Minute), kgo.ProducerBatchCompression(kgo.NoCompression()))...)
	require.NoError(b, err)
	defer cl.Close()
	for range n {
		r := &kgo.Record{Topic: "topic", Value: bytes.Repeat([]byte("v"), 100)}
		for range headers {
			r.Headers = append(r.Headers, kgo.RecordHeader{Key: "key", Value: []byte("value")})
		}
		cl.Produce(b.Context(), r, func(_ *kgo.Record, err error) { require.NoError(b, err) })
	}
	require.NoError(b, cl.Flush(b.Context()))
	req := kmsg.NewPtrFetchRequest()
	req.MaxBytes, req.MinBytes, req.MaxWaitMillis = 1<<20, 1, 1000
	rt := kmsg.NewFetchRequestTopic()
	rt.Topic = "topic"
	md := kmsg.NewPtrMetadataRequest()
	mt := kmsg.NewMetadataRequestTopic()
	mt.Topic = kmsg.StringPtr("topic")
	md.Topics = append(md.Topics, mt)
	mdr, err := md.RequestWith(b.Context(), cl)
	require.NoError(b, err)
	rt.TopicID = mdr.Topics[0].TopicID
	rp := kmsg.NewFetchRequestTopicPartition()
	rp.PartitionMaxBytes = 1 << 20
	rt.Partitions = append(rt.Partitions, rp)
	req.Topics = append(req.Topics, rt)
	resp, err := cl.Broker(int(mdr.Brokers[0].NodeID)).Request(b.Context(), req)
	require.NoError(b, err)
	out := kmsg.NewShareFetchResponseTopicPartition()
	out.Records = resp.(*kmsg.FetchResponse).Topics[0].Partitions[0].RecordBatches
	a := kmsg.NewShareFetchResponseTopicPartitionAcquiredRecord()
	a.LastOffset, a.DeliveryCount = int64(n-1), 1
	out.AcquiredRecords = append(out.AcquiredRecords, a)
	return &out
}

// holding returns a consumer that holds n records from one broker, 500 per fetch, and has no
// requests to send.
func holding(tb testing.TB, n int) (*protocol, []*lockedRecord) {
	tb.Helper()
	nc, err := netclient.New(kgo.SeedBrokers("127.0.0.1:1")) // never dialed
	require.NoError(tb, err)
	tb.Cleanup(nc.Close)
	c, err := New(nc, "group", Topics("topic"), AutoRenew())
	require.NoError(tb, err)
	pr := &c.proto
	tb.Cleanup(func() {
		pr.mu.Lock()
		clear(pr.nodes)
		pr.mu.Unlock()
		_ = c.Close(tb.Context())
	})
	pr.mu.Lock()
	defer pr.mu.Unlock()
	node := pr.node(0)
	node.flight = &flight{} // a fetch that the broker holds
	p := node.partition(partitionKey{}, "topic")
	var held []*lockedRecord
	for len(held) < n {
		acq := &acquisition{proto: pr, partition: p, session: node.session, lockDuration: time.Hour, recs: make([]lockedRecord, min(500, n-len(held)))}
		acq.unfinished = len(acq.recs)
		for i := range acq.recs {
			acq.recs[i] = lockedRecord{offset: int64(len(held)), from: acq, deadline: time.Now().Add(time.Hour), stage: delivered}
			held = append(held, &acq.recs[i])
		}
		node.session.acquisitions[acq] = struct{}{}
	}
	return pr, held
}

// What each change of the state costs while much is held.
func BenchmarkKick(b *testing.B) {
	for _, n := range []int{5_000, 50_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			pr, _ := holding(b, n)
			for b.Loop() {
				pr.mu.Lock()
				pr.sendPending()
				pr.mu.Unlock()
			}
		})
	}
}
