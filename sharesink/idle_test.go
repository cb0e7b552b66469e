package sharesink_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/ktxn/ktxn/txntest"
)

func TestSinkOutlivesItsTransactionalID(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		w := k.run(k.nc, k.withClaimLog(), only(&task{put: k.mirror}))
		for n := 1; n <= 3; n++ {
			k.produce(1)
			k.eventually(func() bool { return len(k.read(k.out)) == n }, "the record is committed")
			time.Sleep(time.Minute) //nolint:forbidigo // the clock is simulated
		}
		require.NoError(k, w.stop())
		require.Equal(k, once("out ", 0, 3), k.read(k.out))
	}, txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transactional.id.expiration.ms": "30000"})))
}
