package groupconfig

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

const (
	// MinDeliveryLimit is the lowest limit that brokers allow.
	MinDeliveryLimit = 2
	// DefaultDeliveryLimit is Kafka's default.
	DefaultDeliveryLimit = 5

	deliveryLimitSetting = "share.delivery.count.limit"
)

// brokerSettingTimeout limits the request for a broker's setting, because the chosen broker may be down for good.
const brokerSettingTimeout = 4 * time.Second

// DeliveryLimit returns how often the group delivers a record, or Kafka's default if that cannot be read.
func (r Reader) DeliveryLimit(ctx context.Context) (limit int64, responded bool) {
	limit, responded = r.Int(ctx, deliveryLimitSetting)
	return cmp.Or(limit, DefaultDeliveryLimit), responded
}

// Int returns a positive setting of the group, or else the brokers' default for all groups. It
// returns 0 if there is neither, or an ACL is missing.
func (r Reader) Int(ctx context.Context, key string) (value int64, responded bool) {
	settings, _ := r.Describe(ctx, key)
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
	brokers, _ := r.tc.Brokers(ctx)
	if len(brokers) == 0 {
		return 0, false
	}
	brokerKey := "group." + key
	node := brokers[rand.IntN(len(brokers))]
	settings, _ = query.DescribeConfigs(ctx, r.tc, transport.Node(node), kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(node)), brokerKey)
	value, _ = settings.Int(brokerKey)
	return max(value, 0), settings != nil
}
