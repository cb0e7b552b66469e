package state_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
)

func TestViewRemembersOnlyTheTombstonesThatHideAValue(t *testing.T) {
	inBubble(t, func(k *kit) {
		v, early := k.loadedView(), time.Now()
		writeEarly := func(text string) {
			r := k.record(1, text)
			r.Timestamp = early
			require.NoError(k, k.writer.ProduceSync(k.Ctx(), r).FirstErr())
		}
		writeEarly("hidden=1")
		bubble.Pass(time.Second)
		k.write(0, "hidden", "forgotten")
		bubble.Pass(time.Minute)
		writeEarly("hidden=2")
		writeEarly("forgotten=2")
		require.NoError(k, v.Sync(k.Ctx()))
		k.requireContents(v, "forgotten=2")
	})
}

// docs/reference/state.md advises a tombstone in each partition.
func TestAKeyInTwoPartitionsNeedsATombstoneInBoth(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "once=old", "both=old")
		bubble.Pass(time.Second)
		k.write(1, "once=new", "both=new", "once", "both")
		k.write(0, "both")
		k.requireContents(k.loadedView())

		for partition := range int32(2) {
			k.begin("", partition, "active=segment")(kgo.TryAbort) // Kafka never compacts the last segment
		}
		bubble.Pass(time.Minute)
		k.requireContents(k.loadedView(), "once=old")
	}, "cleanup.policy=compact", "delete.retention.ms=10000")
}
