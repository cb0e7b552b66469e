package txnloop_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

func TestShortSessionSpeedsUpATakeoverUnderAnotherInstanceID(t *testing.T) {
	withAndWithout(t, cooperative, 1, func(k *kit, isAdvised bool) {
		session := kgo.SessionTimeout(45 * time.Second)
		if isAdvised {
			session = kgo.SessionTimeout(10 * time.Second)
		}
		k.killInTransaction(txnloop.ConsumerGroup(k.group, []string{k.in}, session, kgo.InstanceID("a")))
		k.process().run(txnloop.ConsumerGroup(k.group, []string{k.in}, session, kgo.InstanceID("b")), k.mirror)
		k.pass(15 * time.Second)
		require.Equal(k, isAdvised, k.committed(0) == 3)
		k.finished()
	})
}

// The gaps are at 2 and 7, and 7 still fails.
func TestCommitsPastGapsResumeWhenTheMetadataLimitIsRaisedAgain(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.leaveGaps()
		p := k.process()
		lowered := p.rejectOffsets(10, kerr.OffsetMetadataTooLarge)
		p.runPastGaps(oneOf(7)).awaitFailure("commit")
		k.pass(20 * time.Second)
		require.EqualValues(k, 2, k.committed(0))
		lowered.Remove()
		k.pass(20 * time.Second)
		require.EqualValues(k, 7, k.committed(0))
		require.ElementsMatch(k, []int{0, 1, 2, 3, 4, 5, 6, 8, 9}, k.read(k.out))
	})
}
