package shareconsumer_test

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/shareconsumer"
)

func headersOf(r *kgo.Record) map[string]string {
	headers := make(map[string]string)
	for _, h := range r.Headers {
		headers[h.Key] = string(h.Value)
	}
	return headers
}

func TestDeadLetterHasTheRecordAsItWasFetched(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		written := time.Now()
		e.Produce(bubble.Order("tea"), &kgo.Record{Topic: "orders", Key: []byte("ann"), Value: []byte("cake"), Timestamp: written, Headers: []kgo.RecordHeader{{Key: "shop", Value: []byte("north")}}})
		bubble.Pass(time.Hour)
		c, err := shareconsumer.New(e.Client, "billing", shareconsumer.Topics("orders"))
		require.NoError(t, err)
		defer c.Close(t.Context())
		batch, err := c.Poll(t.Context(), 2)
		require.NoError(t, err)
		cake := batch.Records[1]
		*cake.Record = kgo.Record{Topic: "bills"}

		letter := cake.DeadLetter("bad-orders", errors.New("declined"))
		require.Equal(t, "bad-orders ann cake", letter.Topic+" "+string(letter.Key)+" "+string(letter.Value))
		require.Equal(t, time.Now(), letter.Timestamp)
		require.Equal(t, map[string]string{
			"shop":                               "north",
			"__connect.errors.topic":             "orders",
			"__connect.errors.partition":         "0",
			"__connect.errors.offset":            "1",
			"__connect.errors.connector.name":    "billing",
			"__connect.errors.task.id":           "0",
			"__connect.errors.stage":             "TASK_PUT",
			"__connect.errors.exception.message": "declined",
			"__ktxn.errors.group":                "billing",
			"__ktxn.errors.timestamp":            strconv.FormatInt(written.UnixMilli(), 10),
		}, headersOf(letter))
	})
}

func TestDeadLetterNeedsNeitherACauseNorAConsumer(t *testing.T) {
	made := &shareconsumer.Record{Record: &kgo.Record{Topic: "orders", Offset: 7}}
	headers := headersOf(made.DeadLetter("bad-orders", nil))
	require.Equal(t, "7", headers["__connect.errors.offset"])
	require.NotEmpty(t, headers["__connect.errors.exception.message"])
}

func replayedFor(group, topic string) *kgo.Record {
	r := &kgo.Record{Topic: topic, Value: []byte("for " + group)}
	r.Headers = []kgo.RecordHeader{replaytag.For(r, group)}
	return r
}

func TestPollPassesOverOnlyTheReplaysOfOtherGroups(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		c, _ := k.member("id")
		replays := []*kgo.Record{replayedFor("other", k.Topic), replayedFor("other", k.Topic), replayedFor(k.group, k.Topic)}
		require.NoError(k, k.Kgo(kgo.RecordPartitioner(kgo.ManualPartitioner())).ProduceSync(k.Ctx(), replays...).FirstErr())
		own := k.pollBatch(c, 1)
		k.requireBatch(own, 1, "for "+k.group)
		own.Records[0].Ack(kgo.AckAccept)
		k.flush(c)
		require.Len(k, k.said.Lines("replayed_for=other"), 1)
		k.beginsAt(c, 3)
	})
}

func TestPollPassesOverADroppedReplayOfAnotherGroup(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.SetUpShareGroup("billing")
		e.Produce(replayedFor("other", "orders"), replayedFor("billing", "orders"))
		crashing, err := shareconsumer.New(e.Client, "billing", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
		require.NoError(t, err)
		door.Of(crashing).UseAsSource(false, nil) // gets both records
		for deliveries := 0; deliveries < 10; {
			batch, err := crashing.Poll(t.Context(), 2)
			require.NoError(t, err)
			deliveries += len(batch.Records)
			crashing.MarkAcks(kgo.AckRelease, batch.Records...)
		}
		require.NoError(t, crashing.Close(t.Context()))

		c, err := shareconsumer.New(e.Client, "billing", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
		require.NoError(t, err)
		defer c.Close(t.Context())
		var got []string
		for r, err := range c.Records(e.Within(2 * time.Minute)) {
			require.NoError(t, err)
			got = append(got, string(r.Value))
			r.Ack(kgo.AckAccept)
		}
		require.Equal(t, []string{"for billing"}, got)
	})
}
