package sharesink_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// putSizes runs a worker until it has taken n records.
func (k *kit) putSizes(cfg sharesink.Config, n int, perRecord time.Duration) (sizes []int) {
	k.Helper()
	tk := &task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
		sizes = append(sizes, len(rs))
		<-time.After(time.Duration(len(rs)) * perRecord)
		return nil
	}}
	w := k.run(k.nc, cfg, only(tk))
	k.eventually(func() bool { return tk.count() >= n }, "the records are taken")
	require.NoError(k, w.stop())
	return sizes
}

func TestSlowTaskLocksOnlyWhatItPuts(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		k.produce(100)
		require.LessOrEqual(k, slices.Max(k.putSizes(cfg, 24, 730*time.Millisecond)), 4)
		k.nothingDelivered()
	})
}

func TestFastTaskGetsFullBatches(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		k.produce(1307)
		require.Equal(k, []int{1, 17, 289, 500, 500}, k.putSizes(cfg, k.sent, time.Millisecond))
	})
}

func TestRecordsNearTheDeliveryLimitArePutAlone(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		k.config("share.delivery.count.limit", "3")
		k.produce(3)
		k.deliver(3)
		k.produce(10)
		require.Equal(k, []int{1, 1, 1, 10}, k.putSizes(cfg, k.sent, 0))
	})
}

func TestRestartedWorkerWaitsForItsOutputTopic(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		k.out = "later"
		k.waitsAfterRestart(cfg, k.network(), kerr.UnknownTopicOrPartition, func() { k.create(k.out) })
	})
}

func TestRestartedWorkerWaitsForItsOutputACL(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		nw := k.network()
		denied := nw.Inject(faultnet.Fault{
			Key: int16(kmsg.Produce), Match: isOutput, Node: faultnet.Any, Action: faultnet.Answer, Times: faultnet.Forever, Code: kerr.TopicAuthorizationFailed.Code,
		})
		k.waitsAfterRestart(cfg, nw, kerr.TopicAuthorizationFailed, denied.Remove)
		require.Positive(k, denied.Hits())
	})
}

func (k *kit) waitsAfterRestart(cfg sharesink.Config, nw *faultnet.Net, cause error, repair func()) {
	k.Helper()
	k.produce(3)
	cfg.MaxBackoff = 10 * time.Second
	require.ErrorIs(k, k.run(k.client(kgo.Dialer(nw.Dial)), cfg, only(&task{put: k.mirror})).wait(), cause)

	h := new(hooks)
	w := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h)), cfg, only(&task{put: k.mirror}))
	<-time.After(3 * time.Minute)
	require.Greater(k, len(h.of("produce")), 1)
	require.ErrorIs(k, h.of("produce")[0].Err, cause)
	repair()
	k.eventually(func() bool { a, _, _ := h.sum(); return a == 3 }, "the worker continues")
	require.NoError(k, w.stop())
	require.Equal(k, once("out ", 0, 3), k.read(k.out))
}
