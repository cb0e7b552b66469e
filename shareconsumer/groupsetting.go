package shareconsumer

import (
	"cmp"
	"context"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// brokerSettingTimeout limits the request for a broker's setting, because the chosen broker may be down for good.
const brokerSettingTimeout = 4 * time.Second

// readDeliveryLimit returns how often the group delivers a record, or Kafka's default if that cannot be read.
// mu is not held.
func (pr *protocol) readDeliveryLimit(ctx context.Context) (limit int64, responded bool) {
	limit, responded = pr.groupSetting(ctx, deliveryLimitSetting)
	return cmp.Or(limit, defaultDeliveryLimit), responded
}

// groupSetting returns a positive setting of the group, or else the brokers' default for all groups. It
// returns 0 if there is neither, or an ACL is missing.
func (pr *protocol) groupSetting(ctx context.Context, key string) (value int64, responded bool) {
	settings, _ := pr.describeSettings(ctx, key)
	if settings == nil {
		return 0, false
	}
	value, _ = settings.Int(key)
	if value > 0 {
		return value, true
	}
	// Before Kafka 4.3 only the brokers have it, and each describes only itself.
	ctx, cancel := context.WithTimeout(ctx, brokerSettingTimeout)
	defer cancel()
	brokers, _ := pr.tc.Brokers(ctx)
	if len(brokers) == 0 {
		return 0, false
	}
	brokerKey := "group." + key
	node := brokers[rand.IntN(len(brokers))]
	settings, _ = query.DescribeConfigs(ctx, pr.tc, transport.Node(node), kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(node)), brokerKey)
	value, _ = settings.Int(brokerKey)
	return max(value, 0), settings != nil
}
