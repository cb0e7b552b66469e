package txnloop_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnloop"
)

// mirrorWithKgo processes the rest of the input with a client that knows nothing of the list of gaps.
func (k *kit) mirrorWithKgo() {
	k.Helper()
	cl := k.kgo(kgo.ConsumerGroup(k.group), kgo.ConsumeTopics(k.in), kgo.DisableAutoCommit())
	for next := int64(0); next < int64(k.sent); {
		fetches := cl.PollFetches(k.Context())
		require.NoError(k, fetches.Err())
		for r := range fetches.RecordsAll() {
			require.NoError(k, cl.ProduceSync(k.Context(), &kgo.Record{Topic: k.out, Value: r.Value}).FirstErr())
			next = r.Offset + 1
		}
	}
	require.NoError(k, cl.CommitUncommittedOffsets(k.Context()))
	cl.Close()
}

func TestGroupSwitchesToCommitPastGapsAndBackWithoutDuplicates(t *testing.T) {
	withAndWithout(t, cooperative, 1, func(k *kit, isAdvised bool) {
		k.keys = 5
		k.produce(5)
		k.mirrorWithKgo()

		without := k.run(k.mirror, txnloop.Concurrency(8))
		without.awaitPartitions(1)
		require.NoError(k, without.stop())
		k.produce(10)
		with := k.process().runPastGaps(oneOf(7))
		with.awaitRecords(8)
		require.NoError(k, with.stop())
		hasList := func() bool { return strings.Contains(k.stored().Metadata, ";gaps=") }
		require.True(k, hasList())

		if isAdvised {
			without = k.run(k.mirror, txnloop.Concurrency(8))
			k.eventually("the list is gone", func() bool { return !hasList() })
			require.NoError(k, without.stop())
		}
		k.produce(5)
		k.mirrorWithKgo()
		if isAdvised {
			out := k.read(k.out)
			require.Len(k, out, k.sent)
			require.Len(k, slices.Compact(slices.Sorted(slices.Values(out))), k.sent)
			return
		}
		require.Len(k, k.read(k.out), k.sent+6, "kgo repeats the offsets 8 to 14, except for the gap at 12")
	})
}

// The offsets 0 to 9 are committed, except for 2 and 7, and 2 is to be skipped.
func TestRejectingAGapDuplicatesNothingButAResetDoes(t *testing.T) {
	withAndWithout(t, cooperative, 1, func(k *kit, isAdvised bool) {
		k.leaveGaps()
		if !isAdvised {
			k.editStored(func(o *kadm.Offset) { *o = kadm.Offset{Topic: k.in, At: 3, LeaderEpoch: -1} })
		}
		k.run(k.rejecting(oneOf(2)), txnloop.Concurrency(8), txnloop.CommitPastGaps(), txnloop.DeadLetters(k.letters))
		if isAdvised {
			k.closedGaps(2)
			require.Equal(k, []int{2}, k.read(k.letters))
			return
		}
		k.eventually("the offset is at the end", func() bool { return k.committed(0) == 10 })
		require.ElementsMatch(k, []int{0, 1, 3, 4, 5, 6, 8, 9, 3, 4, 5, 6, 7, 8, 9}, k.read(k.out))
	})
}

// fillGapList expects that the list of gaps is full after about n gaps, and that the next owner can read it. Every other
// record has the failing key, so each success needs a gap.
func (k *kit) fillGapList(n int) {
	k.Helper()
	k.keys = 2
	k.produce(3 * n)
	p := k.process().runPastGaps(oneOf(0))
	p.awaitRecords(n)
	p.awaitFailure("close gaps")
	require.NoError(k, p.stop())
	require.Empty(k, p.failed("commit"))
	require.InEpsilon(k, n, p.Stats().Records, 0.1)

	k.process().runPastGaps(oneOf())
	k.closedGaps()
}

func TestDefaultMetadataSettingHolds1500Gaps(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) { k.fillGapList(1500) })
}

func TestLargestMetadataSettingHoldsEightTimesTheGaps(t *testing.T) {
	raised := kafkatest.Latest()
	raised.Overrides = "offset.metadata.max.bytes=32767"
	on(t, []setup{{name: "kafka", kafka: &raised}}, 1, func(k *kit) { k.fillGapList(8 * 1500) })
}

// The record nearly fills the input's limit, and its handler panics with a long message.
func TestDeadLetterOfTheLargestRecordNeedsRoomForItsHeaders(t *testing.T) {
	const (
		inputLimit   = 100_000
		advisedLimit = inputLimit + 64<<10
	)
	for name, c := range map[string]struct {
		topicLimit  int
		clientLimit int32
		fits        bool
	}{
		"as advised":              {topicLimit: advisedLimit, fits: true},
		"client as advised":       {topicLimit: advisedLimit, clientLimit: advisedLimit, fits: true},
		"topic only just higher":  {topicLimit: inputLimit + 1000},
		"client like the input's": {topicLimit: advisedLimit, clientLimit: inputLimit},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				k.lettersWith("max.message.bytes", strconv.Itoa(c.topicLimit))
				require.NoError(k, k.raw.ProduceSync(k.Context(), &kgo.Record{Topic: k.in, Value: make([]byte, inputLimit-100)}).FirstErr())
				k.sent++
				k.produce(1)
				opts := []txnloop.Opt{txnloop.DeadLetters(k.letters), txnloop.RetryFor(time.Second), uncompressed}
				if c.clientLimit > 0 {
					opts = append(opts, txnloop.ProducerOpts(kgo.ProducerBatchMaxBytes(c.clientLimit)))
				}
				p := k.run(oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
					if recs[0].Offset == 0 {
						panic(strings.Repeat("x", 100_000))
					}
					return k.mirror(ctx, tx, recs)
				}), opts...)
				if c.fits {
					k.finished(0)
					return
				}
				require.ErrorIs(k, p.wait(), kerr.MessageTooLarge)
			})
		})
	}
}
