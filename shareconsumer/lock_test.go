package shareconsumer_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

// locked sets the lock that the group's next records get, and returns one record of
// a new batch that has it. It was acquired before locked returns: a lock that long
// from then on is over for the broker too.
func (k *kit) locked(c *shareconsumer.Consumer, lock time.Duration, value string) *shareconsumer.Record {
	k.Helper()
	k.config("share.record.lock.duration.ms", fmt.Sprint(lock.Milliseconds()))
	for {
		k.write(value)
		r := k.poll(c, 1)[0]
		require.Equal(k, value, string(r.Value))
		if r.LockDuration() == lock {
			return r
		}
		// A node hears of a group's configuration a moment later. Releasing the record instead would
		// use up the deliveries that the test needs.
		r.Ack(kgo.AckAccept)
		k.flush(c)
	}
}

// shortLock is about the shortest that the brokers have.
func (k *kit) shortLock() time.Duration {
	if k.Kafka != nil {
		return time.Second
	}
	return 400 * time.Millisecond
}

// An acknowledgement arrives after its lock has expired. It fails, others of the same
// partition do not, and the record is delivered again.
func TestLateAcknowledgement(t *testing.T) {
	t.Parallel()
	for _, held := range []bool{false, true} {
		t.Run(fmt.Sprintf("held by the network %t", held), func(t *testing.T) {
			each(t, func(k *kit) {
				lock := k.shortLock()
				c, told := k.consumerWithResults()
				good := k.locked(c, 30*time.Second, "good")
				late := k.locked(c, lock, "late")
				k.flushed(c, told) // what locked has accepted
				over := time.Now().Add(lock + lock/2)
				k.config("share.record.lock.duration.ms", "30000") // for its next delivery
				if held {
					way := k.inject(kmsg.ShareAcknowledge, faultnet.DelayRequest, 1, 0)
					ctx := k.Ctx()
					go func() {
						if way.WaitHits(ctx, 1) != nil {
							return
						}
						<-time.After(time.Until(over)) // until then it is on its way
						way.Release()
					}()
				} else {
					k.until(over, "the lock is over")
				}
				counted := late.DeliveryCount()
				c.MarkAcks(kgo.AckAccept, late, good)
				rs := k.flushed(c, told)
				require.Len(k, rs, 2)
				for _, r := range rs {
					if r.First == late.Offset {
						require.ErrorIs(k, r.Err, kerr.InvalidRecordState)
					} else {
						require.NoError(k, r.Err)
					}
				}
				again := k.poll(c, 1)[0]
				require.Equal(k, "late", string(again.Value))
				require.Equal(k, counted+1, again.DeliveryCount())
			})
		})
	}
}

// Many acknowledgements are late. They fail together, without a request for each.
func TestManyLateAcknowledgements(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.record.lock.duration.ms", "400")
		k.write(slices.Repeat([]string{"late"}, 64)...)
		c := k.consumer()
		recs := k.poll(c, 64)
		k.over(recs[0])
		k.emb.Advance(time.Second)
		before := k.Requests(kmsg.ShareAcknowledge)
		for i, r := range recs {
			r.Ack([]kgo.AckStatus{kgo.AckAccept, kgo.AckReject}[i%2]) // each is acknowledged for itself
		}
		rs, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		require.Len(k, rs, 64)
		for _, r := range rs {
			require.ErrorIs(k, r.Err, kerr.InvalidRecordState)
		}
		require.Less(k, k.Requests(kmsg.ShareAcknowledge)-before, 16)
	})
}

// An acknowledgement is late, and another member has accepted the record. Brokers ignore
// acknowledgements below the group's start offset, so the result is nil.
func TestLateAcknowledgementOfWhatIsDone(t *testing.T) {
	each(t, func(k *kit) {
		// With one partition, both members have it. Kafka 4.1 assigns several by a hash of the member ID.
		k.Topic = k.newTopic()
		slow, told := k.consumerWithResults()
		late := k.locked(slow, k.shortLock(), "late")
		k.flushed(slow, told) // what locked has accepted
		k.over(late)
		k.config("share.record.lock.duration.ms", "30000")
		other := k.consumer()
		again := k.poll(other, 1)[0]
		require.Equal(k, late.Offset, again.Offset)
		again.Ack(kgo.AckAccept)
		k.flush(other)

		late.Ack(kgo.AckAccept)
		rs := k.flushed(slow, told)
		require.Len(k, rs, 1)
		require.NoError(k, rs[0].Err)
	})
}

// A released record is delivered again until the group's limit is reached. Then the group
// continues without it.
func TestDeliveryLimit(t *testing.T) {
	each(t, func(k *kit) {
		limit := 5 // on a broker without the group-level setting
		if !k.old() {
			limit = 3
			k.config("share.delivery.count.limit", strconv.Itoa(limit))
		}
		k.write("archived")
		k.write("accepted at last")
		c := k.consumer()
		for n := 1; n <= limit; n++ {
			recs := k.poll(c, 2)
			require.Equal(k, map[string]int{"archived": 1, "accepted at last": 1}, values(recs))
			for _, r := range recs {
				require.EqualValues(k, n, r.DeliveryCount())
				if n == limit && string(r.Value) == "accepted at last" {
					r.Ack(kgo.AckAccept)
				} else {
					r.Ack(kgo.AckRelease)
				}
			}
			k.flush(c)
		}
		k.write("next")
		next := k.poll(c, 1)
		require.Equal(k, map[string]int{"next": 1}, values(next))
		require.EqualValues(k, 1, next[0].DeliveryCount())
		next[0].Ack(kgo.AckAccept)
		k.flush(c)
		require.Eventually(k, func() bool { return k.startOffsets(k.Topic)[0] >= 2 }, 30*time.Second, 20*time.Millisecond, "the archived record is done")
		require.NoError(k, c.Close(k.Ctx()))
		k.nothing(k.consumer(), 700*time.Millisecond)
	})
}

// A delivery counts even if the member closes without an acknowledgement, and even if no
// Poll has returned the record.
func TestDeliveryCountOverMembers(t *testing.T) {
	each(t, func(k *kit) {
		k.write("0", "1", "2")
		for n := 1; n <= 3; n++ {
			c := k.consumer(shareconsumer.MaxRecords(500))
			for _, r := range k.poll(c, 1) { // two stay in the consumer
				require.Equal(k, "0", string(r.Value))
				require.EqualValues(k, n, r.DeliveryCount())
			}
			require.NoError(k, c.Close(k.Ctx()))
		}
		for _, r := range k.poll(k.consumer(), 3) {
			require.EqualValues(k, 4, r.DeliveryCount(), string(r.Value))
		}
	})
}

// docs/runbooks.md advises these settings for a consumer that loses its locks.
func TestLocksOutlastSlowWorkIfTheyAreLongerFewerOrRenewed(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		lockMillis string
		opts       []shareconsumer.Opt
		losesLocks bool
	}{
		"large fetches": {"30000", []shareconsumer.Opt{shareconsumer.MaxRecords(500)}, true},
		"longer locks":  {"60000", []shareconsumer.Opt{shareconsumer.MaxRecords(500)}, false},
		"defaults":      {"30000", nil, false},
		"fewer records": {"30000", []shareconsumer.Opt{shareconsumer.MaxRecords(1)}, false},
		"AutoRenew":     {"30000", []shareconsumer.Opt{shareconsumer.MaxRecords(500), shareconsumer.AutoRenew()}, false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				e.SetUpShareGroup("shipping")
				lock := map[string]string{"share.record.lock.duration.ms": c.lockMillis}
				require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), e.Client, "shipping", lock))
				for range 4 {
					e.Produce(&kgo.Record{Topic: "orders"})
				}
				consumer, err := shareconsumer.New(e.Client, "shipping", append(c.opts, shareconsumer.Topics("orders"))...)
				require.NoError(t, err)
				isRedelivered := false
				for r, err := range consumer.Records(e.Within(90 * time.Second)) {
					if err != nil {
						continue
					}
					isRedelivered = isRedelivered || r.DeliveryCount() > 1
					time.Sleep(11 * time.Second) // the bubble's clock
					r.Ack(kgo.AckAccept)
				}
				_ = consumer.Close(t.Context()) // it may report the lost locks
				require.Equal(t, c.losesLocks, isRedelivered)
			})
		})
	}
}

// Each order takes 100 ms, so 20 fit into a lock. This release redelivers all records of a fetch together, however few
// the next fetch requests. txntest does not model that.
func TestSlowConsumerOnKafka41NeedsBatchesAndFetchesThatFitALock(t *testing.T) {
	const orders = 200
	c := kafkatest.Shared(t, kafkatest.Kafka41())
	for name, tt := range map[string]struct {
		batch      int
		maxRecords int32
		getsAll    bool
	}{
		"small batches and fetches": {10, 10, true},
		"only small batches":        {10, 500, false},
		"only small fetches":        {orders, 10, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, topic, group := t.Context(), kafkatest.Topic(t, c, 1), kafkatest.UniqueID(t)
			nc, err := netclient.New(c.Opts()...)
			require.NoError(t, err)
			defer nc.Close()
			require.NoError(t, shareconsumer.SetGroupConfig(ctx, nc, group, map[string]string{
				"share.auto.offset.reset": "earliest", "share.record.lock.duration.ms": "2000",
			}))
			writer, err := kgo.NewClient(append(c.Opts(), kgo.DefaultProduceTopic(topic), kgo.ManualFlushing())...)
			require.NoError(t, err)
			defer writer.Close()
			for range orders / tt.batch {
				for range tt.batch {
					writer.Produce(ctx, kgo.StringRecord("tea"), nil)
				}
				require.NoError(t, writer.Flush(ctx))
			}
			consumer, err := shareconsumer.New(nc, group, shareconsumer.Topics(topic), shareconsumer.MaxRecords(tt.maxRecords))
			require.NoError(t, err)
			defer func() { _ = consumer.Close(ctx) }() // may report lost locks

			polled := pollSlowly(ctx, consumer, orders)
			require.Positive(t, polled)
			require.Equal(t, tt.getsAll, polled == orders, "Poll has returned %d orders", polled)
		})
	}
}

// pollSlowly returns how many different orders it gets before it has n, or none arrives for 20 s.
func pollSlowly(ctx context.Context, consumer *shareconsumer.Consumer, n int) int {
	polled := make(map[int64]bool)
	for len(polled) < n {
		quiet, cancel := context.WithTimeout(ctx, 20*time.Second)
		batch, err := consumer.Poll(quiet, 1)
		cancel()
		if err != nil {
			break
		}
		for _, r := range batch.Records {
			polled[r.Offset] = true
			<-time.After(100 * time.Millisecond) // the work
			r.Ack(kgo.AckAccept)
		}
	}
	return len(polled)
}
