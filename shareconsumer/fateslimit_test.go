package shareconsumer_test

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txntest"
)

// Before Kafka 4.3, a group has no limit of its own.
func TestConsumerLearnsTheBrokersDeliveryLimit(t *testing.T) {
	limitOfTwo := kfake.BrokerConfigs(map[string]string{"group.share.delivery.count.limit": "2"})
	on(t, testkit.Embedded, func(k *kit) {
		p := newProgram(k, false)
		p.inDelivery(2).Ack(kgo.AckRelease)
		p.work(time.Second)
		p.logged(saysLastDelivery)
	}, txntest.KfakeOpts(kfake.MaxVersions(kversion.V4_2_0()), limitOfTwo))
}
