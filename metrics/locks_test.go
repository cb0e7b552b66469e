package metrics_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

func TestEachLostLockIsCountedOnce(t *testing.T) {
	type held struct {
		*shareconsumer.Consumer

		records []*shareconsumer.Record
	}
	accept := func(k *kit, h held) {
		k.Helper()
		h.MarkAcks(kgo.AckAccept, h.records...)
		_, err := h.FlushAcks(k.Context())
		require.NoError(k, err)
	}
	// The consumer has polled three records, and two more are in its buffer.
	for name, c := range map[string]struct {
		lost  float64
		event func(*kit, held)
	}{
		"acknowledged": {0, accept},
		"closed":       {0, func(*kit, held) {}},
		"acknowledgement rejected": {3, func(k *kit, h held) {
			k.inject(kmsg.ShareAcknowledge, txntest.Answer, 1, kerr.InvalidRecordState.Code)
			accept(k, h)
		}},
		"connection lost": {5, func(k *kit, h held) {
			k.inject(kmsg.ShareAcknowledge, txntest.CutBefore, 1, 0)
			accept(k, h)
		}},
		"expired and redelivered": {5, func(k *kit, h held) {
			k.cluster.Advance(31 * time.Second)
			again, err := h.Poll(k.Context(), 5)
			require.NoError(k, err)
			require.EqualValues(k, 2, again.Records[0].DeliveryCount())
			accept(k, h)
		}},
		"leader changed": {5, func(k *kit, h held) {
			topics, err := kadm.NewClient(k.other.KgoClient()).ListTopics(k.Context(), "in")
			require.NoError(k, err)
			require.NoError(k, k.cluster.MoveLeader("in", 0, 1-topics["in"].Partitions[0].Leader))
			accept(k, h)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(k *kit) {
				k.setUpShareGroup()
				k.input(0, "a", "b", "c", "d", "e")
				consumer, err := shareconsumer.New(k.nc, "g", shareconsumer.Topics("in"), shareconsumer.MaxRecords(5))
				require.NoError(k, err)
				defer consumer.Close(context.Background())
				polled, err := consumer.Poll(k.Context(), 3)
				require.NoError(k, err)
				require.Len(k, polled.Records, 3)

				c.event(k, held{consumer, polled.Records})
				bubble.Pass(time.Second)
				k.requireValues(values{"lost_locks": c.lost})
				_ = consumer.Close(k.Context())
				k.requireValues(values{"lost_locks": c.lost})
			}, txntest.NumBrokers(2))
		})
	}
}
