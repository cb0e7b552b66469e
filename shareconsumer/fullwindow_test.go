package shareconsumer_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/shareconsumer"
)

// The command's tests run the command in the report, as docs/reference/kafka-bugs.md has it.
func TestStallBehindAbortedRecordsIsReportedWithinAMinute(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.isolation.level", "read_committed")
		k.write(strings.Split("0123456789", "")...)
		k.batchInTransaction(kgo.TryAbort, 5000)
		k.write("behind")
		c := k.consumer()
		c.MarkAcks(kgo.AckAccept, k.poll(c, 10)...)

		b, err := c.Poll(k.Within(time.Minute), 0)
		require.NoError(k, err)
		require.Empty(k, b.Records)
		require.Len(k, b.Errs, 1)
		page, err := os.ReadFile("../docs/reference/kafka-bugs.md")
		require.NoError(k, err)
		asOnPage := strings.NewReplacer(k.group+" "+k.Topic, "shared-billing orders", `"`+k.Topic+`"`, `"orders"`)
		require.Contains(k, string(page), "\n"+asOnPage.Replace(b.Errs[0].Error())+"\n")

		_, err = c.Poll(k.Within(time.Second), 0)
		require.ErrorContains(k, err, "ktxn unstall", "it is also the reason for a wait")
	})
}

// The opposite cases: a full window whose records a member can still finish.
func TestWindowThatARecordHoldsIsNotReported(t *testing.T) {
	for name, fill := range map[string]func(*kit){
		"a committed record": func(k *kit) {
			k.config("share.isolation.level", "read_committed")
			k.batchInTransaction(kgo.TryCommit, 2500)
		},
		"an aborted record under read_uncommitted": func(k *kit) {
			k.config("share.isolation.level", "read_uncommitted")
			k.batchInTransaction(kgo.TryAbort, 2500)
		},
	} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(k *kit) {
				fill(k)
				c := k.consumer(shareconsumer.AutoRenew())
				recs := k.poll(c, 2000)
				c.MarkAcks(kgo.AckAccept, recs[1:]...)
				k.idle(c, 2*time.Minute)
				require.Positive(k, k.Requests(kmsg.Fetch), "the member has examined the partition")
				recs[0].Ack(kgo.AckAccept)
				require.EqualValues(k, 2000, k.poll(c, 500)[0].Offset)
			})
		})
	}
}

func TestHealthyMemberOnlyListsTheEndsOfQuietPartitions(t *testing.T) {
	embedded(t, func(k *kit) {
		k.config("share.isolation.level", "read_committed")
		k.batchInTransaction(kgo.TryAbort, 1500)
		k.produce(600)
		c := k.consumer()
		c.MarkAcks(kgo.AckAccept, k.poll(c, 600)...)
		k.flush(c)
		lists := k.Requests(kmsg.ListOffsets)
		fetches, acks := k.rest(c, 2*time.Minute)
		require.Zero(k, acks)
		require.Zero(k, k.Requests(kmsg.Fetch))
		require.LessOrEqual(k, k.Requests(kmsg.ListOffsets)-lists, fetches/25)
		k.onlyLater(c, k.Topic)
	})
}
