package shareconsumer_test

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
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
			c := k.consumer()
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
