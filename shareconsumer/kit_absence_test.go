package shareconsumer_test

import (
	"context"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
)

// onlyLater asserts that a topic has no record for a member. It writes a record to each
// partition, polls until all of them have arrived, and accepts them. A leader delivers a
// partition's available records in offset order, so any other record would arrive first.
func (k *kit) onlyLater(c *shareconsumer.Consumer, topic string) {
	k.Helper()
	topics, err := kadm.NewClient(k.raw).ListTopics(k.Ctx(), topic)
	require.NoError(k, err)
	var later []*kgo.Record
	for p := range topics[topic].Partitions {
		later = append(later, &kgo.Record{Topic: topic, Partition: p, Value: []byte("later")})
	}
	require.NotEmpty(k, later, "topic %q has no partitions", topic)
	require.NoError(k, k.raw.ProduceSync(k.Ctx(), later...).FirstErr())
	missing := make(map[place]bool)
	for _, r := range later {
		missing[place{r.Partition, r.Offset}] = true
	}
	for ctx := k.Ctx(); len(missing) > 0; {
		b, err := c.Poll(ctx, 0)
		require.NoError(k, err, "the later records at %v have not arrived", missing)
		require.Empty(k, b.Errs)
		require.Empty(k, b.Skipped)
		for _, r := range b.Records {
			at := place{r.Partition, r.Offset}
			require.True(k, r.Topic == topic && missing[at], "unexpected record %q at %s/%d offset %d, delivery %d",
				r.Value, r.Topic, r.Partition, r.Offset, r.DeliveryCount())
			delete(missing, at)
		}
		c.MarkAcks(kgo.AckAccept, b.Records...)
	}
	k.flush(c)
}

// nothing asserts that a member gets no record for a while, and then only later ones.
func (k *kit) nothing(c *shareconsumer.Consumer, d time.Duration) {
	k.Helper()
	k.idle(c, d)
	k.onlyLater(c, k.Topic)
}

// nothingLeft closes the consumer and asserts that the next member gets only what is
// produced from now on.
func (k *kit) nothingLeft(c *shareconsumer.Consumer) {
	k.Helper()
	require.NoError(k, c.Close(k.Ctx()))
	k.onlyLater(k.consumer(), k.Topic)
}

// idle polls for a while, and fails if a record arrives. That does not prove that there is none:
// the member may not have joined or fetched yet. Use nothing for that.
//
// A consumer that sends requests without a pause would stop a bubble's clock, and the Poll would
// never time out. So idle also fails after far more requests than any test expects.
func (k *kit) idle(c *shareconsumer.Consumer, d time.Duration) {
	k.Helper()
	ctx, cancel := context.WithCancel(k.Within(d))
	nw, limit := k.Net, len(k.Net.Log())+1000
	spins := make(chan bool, 1)
	go func() {
		defer cancel()
		spins <- nw.Wait(ctx, func(log []faultnet.Request) bool { return len(log) > limit }) == nil
	}()
	b, err := c.Poll(ctx, 1)
	cancel()
	require.False(k, <-spins, "the consumer spins")
	require.Empty(k, values(b.Records))
	require.ErrorIs(k, err, context.DeadlineExceeded)
}

// rest is idle, and returns how many requests of each kind the consumer has sent meanwhile.
func (k *kit) rest(c *shareconsumer.Consumer, d time.Duration) (fetches, acks int) {
	k.Helper()
	fetches, acks = k.Requests(kmsg.ShareFetch), k.Requests(kmsg.ShareAcknowledge)
	k.idle(c, d)
	return k.Requests(kmsg.ShareFetch) - fetches, k.Requests(kmsg.ShareAcknowledge) - acks
}
