package txnloop_test

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The loop's own kgo clients copy their seeds from the netclient.
func TestSeedsAsInBootstrapServers(t *testing.T) {
	on(t, []setup{cooperative, withClaims}, 1, func(k *kit) {
		addr := k.raw.OptValue(kgo.SeedBrokers).([]string)[0]
		k.produce(3)
		p := k.process()
		p.nc = k.client(kgo.SeedBrokers("PLAINTEXT://" + addr + ", PLAINTEXT://" + addr))
		p.run(k.source(), k.mirror)
		k.finished()
	})
}
