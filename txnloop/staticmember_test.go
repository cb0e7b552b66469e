package txnloop_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

func TestDeadMemberIsReplacedWithinItsSessionTimeout(t *testing.T) {
	for name, c := range map[string]struct {
		dead, successor []kgo.Opt
		session, want   time.Duration
	}{
		"static":                     {[]kgo.Opt{kgo.InstanceID("a")}, []kgo.Opt{kgo.InstanceID("b")}, 45 * time.Second, 45 * time.Second},
		"static, long session":       {[]kgo.Opt{kgo.InstanceID("a")}, []kgo.Opt{kgo.InstanceID("b")}, 70 * time.Second, 70 * time.Second},
		"static, dynamic successor":  {[]kgo.Opt{kgo.InstanceID("a")}, nil, 45 * time.Second, 45 * time.Second},
		"dynamic, rebalance timeout": {nil, nil, 70 * time.Second, 40 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				session := kgo.SessionTimeout(c.session)
				dead := k.process().run(k.consumerGroup(append(c.dead, session)...), k.mirror, txnloop.StopTimeout(0))
				dead.awaitPartitions(1)
				dead.net.DownAll()
				dead.cancel()
				k.produce(1)
				p := k.process().run(k.consumerGroup(append(c.successor, session)...), k.mirror)
				k.pass(c.want + 3*time.Second)
				require.EqualValues(k, 1, p.Stats().Records)
			})
		})
	}
}
