package shareconsumer_test

import (
	"context"
	"fmt"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// kit is a testkit.Kit with a share group.
type kit struct {
	*testkit.Kit

	emb     *txntest.Cluster // nil on a real Kafka
	nc      *netclient.Client
	follows bool        // nc follows the cluster's clock
	raw     *kgo.Client // not through the network
	group   string
	sent    int
}

const partitions = 3

// start makes the clients and configures the group.
func (k *kit) start() {
	k.Helper()
	k.group = "g-" + kafkatest.UniqueID(k)
	k.nc = k.Client()
	k.raw = k.Kgo(kgo.DefaultProduceTopic(k.Topic), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	k.config("share.auto.offset.reset", "earliest")
}

// old reports whether the cluster has share groups as a preview, without renewals.
func (k *kit) old() bool { return k.Backend.Name == "kafka 4.1" }

// follow has the next clients know how far the cluster's clock was advanced.
func (k *kit) follow() {
	k.Helper()
	nc, err := k.emb.NewClient(kgo.Dialer(k.Net.Dial))
	require.NoError(k, err)
	k.Cleanup(nc.Close)
	k.nc, k.follows = nc, true
}

func (k *kit) config(name, value string) {
	k.Helper()
	if k.Kafka != nil {
		kafkatest.NeedsGroupSetting(k, name)
	}
	require.NoError(k, shareconsumer.SetGroupConfig(k.Ctx(), k.nc, k.group, map[string]string{name: value}))
}

// newTopic creates another topic, for output.
func (k *kit) newTopic() string {
	k.Helper()
	name := k.Topic + "-other"
	testkit.CreateTopic(k, k.raw, name, 1, -1, nil)
	return name
}

// produce writes n records, the next of a row of numbers, in turn to the partitions.
func (k *kit) produce(n int) {
	k.Helper()
	var rs []*kgo.Record
	for range n {
		rs = append(rs, &kgo.Record{Value: fmt.Append(nil, k.sent), Partition: int32(k.sent % partitions)})
		k.sent++
	}
	require.NoError(k, k.raw.ProduceSync(k.Ctx(), rs...).FirstErr())
}

// write writes one batch to partition 0 of the topic, and is no part of the row of numbers.
func (k *kit) write(values ...string) {
	k.Helper()
	cl, flush := k.oneBatch(values)
	defer cl.Close()
	flush()
}

// oneBatch returns a client, and a function that has it write values to partition 0 as one batch. The client
// is new: one that has written before may still be sending, and would then split the batch.
//
// flush waits until all records are in the batch. kgo adds them one by one when the topic's metadata
// arrives, so an earlier Flush could send the first few as a batch of their own.
func (k *kit) oneBatch(values []string, opts ...kgo.Opt) (cl *kgo.Client, flush func()) {
	k.Helper()
	batched, errs := make(inBatch, len(values)), make(chan error, len(values))
	cl = k.Kgo(append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ManualFlushing(), kgo.WithHooks(batched))...)
	return cl, func() {
		k.Helper()
		ctx := k.Ctx()
		for _, v := range values {
			cl.Produce(ctx, &kgo.Record{Topic: k.Topic, Value: []byte(v)}, func(_ *kgo.Record, err error) { errs <- err })
		}
		for range values {
			select {
			case <-batched:
			case err := <-errs:
				require.FailNow(k, "a record was not batched", "%v", err)
			}
		}
		require.NoError(k, cl.Flush(ctx))
		for range values {
			require.NoError(k, <-errs)
		}
	}
}

// inBatch receives a value for each record that a client has added to a batch.
type inBatch chan struct{}

func (c inBatch) OnProduceRecordPartitioned(*kgo.Record, int32) { c <- struct{}{} }

func (k *kit) consumer(opts ...shareconsumer.Opt) *shareconsumer.Consumer {
	k.Helper()
	c, err := shareconsumer.New(k.nc, k.group, append([]shareconsumer.Opt{shareconsumer.Topics(k.Topic)}, opts...)...)
	require.NoError(k, err)
	k.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

// makeProgress has a member without a claim log accept a record, so that the group is no longer new.
func (k *kit) makeProgress() {
	k.Helper()
	k.write("progress")
	c := k.consumer()
	k.poll(c, 1)[0].Ack(kgo.AckAccept)
	require.NoError(k, c.Close(k.Ctx()))
}

// poll polls until it has n records.
func (k *kit) poll(c *shareconsumer.Consumer, n int) []*shareconsumer.Record {
	k.Helper()
	var recs []*shareconsumer.Record
	ctx := k.Ctx()
	for len(recs) < n {
		b, err := c.Poll(ctx, n-len(recs))
		require.NoError(k, err, "after %d of %d records", len(recs), n)
		require.Empty(k, b.Errs)
		recs = append(recs, b.Records...)
	}
	return recs
}

// pollResult is what a Poll has returned.
type pollResult struct {
	shareconsumer.Batch

	err error
}

// polling starts a Poll.
func (k *kit) polling(ctx context.Context, c *shareconsumer.Consumer, n int) <-chan pollResult {
	got := make(chan pollResult, 1)
	go func() {
		b, err := c.Poll(ctx, n)
		got <- pollResult{b, err}
	}()
	return got
}

// consumerWithResults returns a consumer, and what its OnAcks is called with.
func (k *kit) consumerWithResults(opts ...shareconsumer.Opt) (*shareconsumer.Consumer, chan shareconsumer.AckResults) {
	k.Helper()
	told := make(chan shareconsumer.AckResults, 1000)
	return k.consumer(append(opts, shareconsumer.OnAcks(func(rs shareconsumer.AckResults) { told <- rs }))...), told
}

// flushed flushes, and returns all results since its last call. FlushAcks alone omits the
// successes that arrived before it was called, and late marks are sent at once.
func (k *kit) flushed(c *shareconsumer.Consumer, told chan shareconsumer.AckResults) (all shareconsumer.AckResults) {
	k.Helper()
	_, err := c.FlushAcks(k.Ctx())
	require.NoError(k, err)
	for len(told) > 0 {
		all = append(all, <-told...)
	}
	return all
}

func (k *kit) flush(c *shareconsumer.Consumer) {
	k.Helper()
	rs, err := c.FlushAcks(k.Ctx())
	require.NoError(k, err)
	require.NoError(k, rs.FirstErr())
}

// over waits until the lock of a record has ended, or advances the clock.
func (k *kit) over(r *shareconsumer.Record) {
	k.Helper()
	if k.follows {
		k.emb.Advance(time.Until(r.AcquisitionDeadline()) + time.Second) // the broker's lock began later
	}
	k.until(r.AcquisitionDeadline(), "the lock is over")
}

// until waits for a time.
func (k *kit) until(at time.Time, why string) {
	k.Helper()
	require.Eventually(k, func() bool { return time.Now().After(at) }, 30*time.Second, time.Millisecond, why)
}

func values(recs []*shareconsumer.Record) map[string]int {
	m := make(map[string]int)
	for _, r := range recs {
		m[string(r.Value)]++
	}
	return m
}

// startOffsets are where the group's partitions of a topic begin: below, everything
// is done. A partition that the group has not begun is left out.
func (k *kit) startOffsets(topic string) map[int32]int64 {
	k.Helper()
	groups, err := kadm.NewClient(k.raw).DescribeShareGroupOffsets(k.Ctx(), k.group)
	starts := make(map[int32]int64)
	if err != nil {
		k.Log(err) // the coordinator is down; the caller retries
		return starts
	}
	for _, o := range groups[k.group].Offsets[topic] {
		if o.Err == nil && o.StartOffset >= 0 {
			starts[o.Partition] = o.StartOffset
		}
	}
	return starts
}

// beginsAt asserts that the group begins at an offset of partition 0 or behind it
// once a record behind all others is accepted: a start offset is written with an
// acknowledgement. Nothing else may come.
func (k *kit) beginsAt(c *shareconsumer.Consumer, offset int64) {
	k.Helper()
	k.write("behind")
	recs := k.poll(c, 1)
	require.Equal(k, "behind", string(recs[0].Value))
	recs[0].Ack(kgo.AckAccept)
	k.flush(c)
	require.Eventually(k, func() bool { return k.startOffsets(k.Topic)[0] >= offset }, 30*time.Second, 20*time.Millisecond,
		"the group begins at %v", k.startOffsets(k.Topic))
}
