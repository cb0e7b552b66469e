package txnloop_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

// The group rejects the first member's offsets, as it does after an expulsion. The member retries its dead letters
// without calling the handler, so it always has a result to commit. Its drain must end all the same.
func TestFailingDeadLetterDoesNotBlockRebalance(t *testing.T) {
	on(t, []setup{kip848}, 2, func(k *kit) {
		run := func() *process {
			return k.run(k.failing(oneOf(0, 1)), // one in each partition, because either may be revoked
				txnloop.Concurrency(8), txnloop.CommitPastGaps(), txnloop.DeadLetters(k.letters), txnloop.RetryFor(5*time.Second))
		}
		k.keys = 100 // no record waits for another of its key
		k.produce(10)
		first := run()
		first.awaitRecords(8)
		k.pass(time.Second)
		k.produce(10) // a record is dead-lettered only if others succeed after its first failure
		first.awaitRecords(18)
		rejected := first.inject(kmsg.TxnOffsetCommit, faultnet.Answer, faultnet.Forever, kerr.UnknownMemberID.Code)
		first.awaitFailure("dead letter")
		require.Positive(k, rejected.Hits())
		hits := rejected.Hits()
		k.pass(10 * time.Second)
		require.Greater(k, rejected.Hits(), hits+5, "outside a drain, the member stays and keeps retrying its dead letters")

		joinedAt := time.Now()
		second := run()
		second.awaitPartitions(1)
		require.Less(k, time.Since(joinedAt), 20*time.Second, "the rebalance times out only after 60 s")
		k.produce(10)
		second.awaitRecords(6) // half of the new records, and a dead letter
		require.Len(k, k.read(k.letters), 1)

		rejected.Remove()
		k.eventually("the gaps are closed", func() bool { return k.committed(0)+k.committed(1) == int64(k.sent) })
		var want []int
		for n := 2; n < k.sent; n++ {
			want = append(want, n)
		}
		require.ElementsMatch(k, want, k.read(k.out))
		require.ElementsMatch(k, []int{0, 1}, k.read(k.letters))
	})
}
