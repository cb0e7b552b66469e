package sharesink_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// One worker retries a record that the group has archived. Meanwhile another worker commits, writes a checkpoint
// and trims the log.
func TestLastDeliveryOutlastsATrim(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.config("share.delivery.count.limit", "2")
		cfg, nw, h := k.withClaimLog(), k.network(), new(hooks)
		cfg.Consumer = nil
		noRenewals(nw)
		var isUp atomic.Bool
		put := func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if !isUp.Load() {
				return errDown
			}
			return k.mirror(ctx, tc, rs)
		}
		k.produce(1)
		slow := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h)), cfg, only(&task{put: put}))
		time.Sleep(2 * time.Minute) // the bubble's clock: the locks of both deliveries expire

		cfg.TransactionalIDPrefix += "-other"
		other := k.run(k.client(), cfg, only(&task{put: k.mirror}))
		time.Sleep(time.Minute) // the bubble's clock: its first claim makes a checkpoint due

		admin := kadm.NewClient(k.raw)
		ends, err := admin.ListEndOffsets(k.ctx(), cfg.ClaimLog)
		require.NoError(k, err)
		unread, _ := ends.Lookup(cfg.ClaimLog, 0)
		k.produce(1)
		k.eventually(func() bool {
			starts, err := admin.ListStartOffsets(k.ctx(), cfg.ClaimLog)
			start, _ := starts.Lookup(cfg.ClaimLog, 0)
			return err == nil && start.Offset > unread.Offset
		}, "the other worker's claim is deleted")

		isUp.Store(true)
		k.eventually(func() bool { return len(k.read(k.out)) == 2 || len(slow.done) > 0 }, "the retries end")
		require.Empty(k, h.of("last delivery"))
		require.NoError(k, slow.stop())
		require.NoError(k, other.stop())
		require.Equal(k, once("out ", 0, 2), k.read(k.out))
	})
}
