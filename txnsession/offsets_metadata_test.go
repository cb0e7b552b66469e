package txnsession_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnsession"
)

// awaitTexts waits until the group "g" has these metadata, by partition.
func (k *kit) awaitTexts(want map[int32]string) {
	k.Helper()
	require.Eventually(k, func() bool {
		offsets, _ := kadm.NewClient(k.raw).FetchOffsets(k.Ctx(), k.mark+"g")
		for partition, text := range want {
			if stored, ok := offsets.Lookup(k.Topic, partition); !ok || stored.Metadata != text {
				return false
			}
		}
		return len(offsets[k.Topic]) == len(want)
	}, time.Minute, 10*time.Millisecond, "the group has the metadata %v", want)
}

func (k *kit) groupWithTexts(texts map[int32]string) txnsession.GroupMetadata {
	return txnsession.Unfenced(k.mark + "g").WithOffsetMetadata(map[string]map[int32]string{k.Topic: texts})
}

// docs/migrating.md advises this for a program that keeps a cursor there.
func TestOffsetMetadataIsCommittedOrAbortedWithItsOffset(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		texts := map[int32]string{0: "página 8", 2: "without an offset, even \xff is ignored"}
		group := k.groupWithTexts(texts)
		texts[0] = "changed afterward"
		require.NoError(t, s.SendOffsets(k.Ctx(), k.offsets(0, 1), group))
		require.NoError(t, s.Commit(k.Ctx()))
		k.awaitTexts(map[int32]string{0: "página 8", 1: ""})

		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, s.SendOffsets(k.Ctx(), k.offsets(0), k.groupWithTexts(map[int32]string{0: "aborted"})))
		require.NoError(t, s.Abort(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, s.SendOffsets(k.Ctx(), k.offsets(1), k.groupWithTexts(map[int32]string{1: "later"})))
		require.NoError(t, s.Commit(k.Ctx()))
		k.awaitTexts(map[int32]string{0: "página 8", 1: "later"})
	})
}

// docs/migrating.md warns of this.
func TestPreTxnCommitFnContextHasNoEffect(t *testing.T) {
	t.Parallel()
	embedded(t, func(t *testing.T, k *kit) {
		ctx := kgo.PreTxnCommitFnContext(k.Ctx(), func(req *kmsg.TxnOffsetCommitRequest) error {
			req.Topics[0].Partitions[0].Metadata = new("cursor")
			return nil
		})
		s := k.begun("id")
		require.NoError(t, k.sendOffsets(ctx, s))
		require.NoError(t, s.Commit(ctx))
		k.awaitTexts(map[int32]string{0: ""})
	})
}

func TestOffsetMetadataThatKafkaCannotStoreIsAbortable(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s := k.ready("id")
		advised := map[string]string{strings.Repeat("x", 40_000): "shorten it", "\xff": "base64"}
		if k.Kafka != nil { // the embedded cluster has no such limit
			advised[strings.Repeat("x", 4097)] = "offset.metadata.max.bytes"
		}
		for text, advice := range advised {
			require.NoError(t, s.Begin(k.Ctx()))
			err := s.SendOffsets(k.Ctx(), k.offsets(0), k.groupWithTexts(map[int32]string{0: text}))
			require.ErrorContains(t, err, advice)
			require.True(t, txnsession.IsAbortable(err), "%v", err)
			if len(text) > 1 {
				require.ErrorIs(t, err, kerr.OffsetMetadataTooLarge)
			}
			require.Error(t, s.Commit(k.Ctx()))
			require.NoError(t, s.Abort(k.Ctx()))
		}
	})
}
