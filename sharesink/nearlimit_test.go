package sharesink_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/sharesink"
)

func TestSinkWithoutDeadLettersOutlastsItsLocks(t *testing.T) {
	t.Parallel()
	t.Run("one task", func(t *testing.T) {
		bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) { k.outlastsWithoutRenewals(cfg) })
	})
	t.Run("RejectAndContinue", func(t *testing.T) {
		releasedModes(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
			cfg.OnFatal = sharesink.RejectAndContinue
			k.outlastsWithoutRenewals(cfg)
		})
	})
	t.Run("tasks that get each other's records", func(t *testing.T) {
		releasedModes(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
			cfg.Tasks = 3
			k.outlastsWithoutRenewals(cfg)
		})
	})
	t.Run("in the last delivery", func(t *testing.T) {
		releasedModes(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
			k.config("share.delivery.count.limit", "2")
			cfg.Tasks = 2
			k.outlastsWithoutRenewals(cfg)
		})
	})
	t.Run("the group forbids them", func(t *testing.T) {
		releasedModes(t, []backend{kafka44}, func(k *kit, cfg sharesink.Config) {
			k.config("share.renew.acknowledge.enable", "false")
			k.config("share.record.lock.duration.ms", "2000")
			k.config("share.delivery.count.limit", "3")
			k.outlasts(7*time.Second, cfg)
		})
	})
	t.Run("the broker has none", func(t *testing.T) {
		runOn(t, kafka41, 1, func(k *kit) {
			k.config("share.record.lock.duration.ms", "2000")
			k.outlasts(12*time.Second, k.atLeastOnce())
		})
	})
}

func (k *kit) outlastsWithoutRenewals(cfg sharesink.Config) {
	k.Helper()
	nw := k.network()
	noRenewals(nw)
	cfg.MaxBackoff, cfg.Consumer = 0, nil
	require.Len(k, k.outlasts(20*time.Minute, cfg, kgo.Dialer(nw.Dial)).of("renew"), 1)
}

// Only a claim log keeps a record whose worker stops in its last delivery, but the rest of the batch survives anyway.
func TestRestartsLoseARecordOnlyWithoutAClaimLog(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		k.produce(10)
		for range 4 {
			require.NoError(k, k.failAndStop(cfg))
		}
		kept := 10
		if err := k.failAndStop(cfg); cfg.ClaimLog != "" {
			require.NoError(k, err)
		} else {
			require.ErrorContains(k, err, fmt.Sprintf("offset 0 of partition 0 of topic %q", k.in))
			kept--
		}
		w := k.run(k.nc, cfg, only(&task{put: k.mirror}))
		k.eventually(func() bool { return len(k.read(k.out)) == kept }, "the rest is mirrored")
		require.NoError(k, w.stop())
	})
}
