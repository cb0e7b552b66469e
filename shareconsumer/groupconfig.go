package shareconsumer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/netclient"
)

// groupResource is the resource type of a group's configuration.
const groupResource kmsg.ConfigResourceType = 32

// describeSettings returns the named settings of the consumer's group, or all if there are no keys.
// If the request itself fails, the settings are nil. If a broker responds with an error for the group, they
// are not nil. That error has not been retried, even if it is transient, so a caller may want to retry it.
func (pr *protocol) describeSettings(ctx context.Context, keys ...string) (query.Settings, error) {
	return query.DescribeConfigs(ctx, pr.tc, transport.AnyNode(), groupResource, pr.group, keys...)
}

// startsAtEarliest reports whether the group's share.auto.offset.reset is earliest. It returns false if
// the setting cannot be read, for example without the DESCRIBE_CONFIGS ACL.
//
// Callers need it for a partition that the group has not read yet. With earliest, the group will deliver the records
// that are already there, so they count as backlog, and the claim log's baseline is the start of the partition.
func (pr *protocol) startsAtEarliest(ctx context.Context) bool {
	settings, _ := pr.describeSettings(ctx, offsetReset.name)
	value := settings[offsetReset.name].Value
	return value != nil && *value == "earliest"
}

// SetGroupConfig changes settings of a share group, such as
// share.auto.offset.reset=earliest, share.isolation.level=read_committed,
// share.record.lock.duration.ms and, from Kafka 4.3 on,
// share.delivery.count.limit. They apply to all members until they are changed
// again. The group need not exist yet. By default, the brokers accept a lock
// duration of 15 to 60 seconds, and a delivery limit of 2 to 10.
//
// It requires the ALTER_CONFIGS ACL on the group. Brokers learn of settings with
// a delay, so it waits until they no longer have the default start offset and
// isolation level, if it sets those. If ctx is done first, the settings may
// still be changed; the call is safe to retry.
func SetGroupConfig(ctx context.Context, nc *netclient.Client, group string, configs map[string]string) error {
	const op = "set group config"
	if door.Of(nc) == nil {
		return &Error{Op: op, Group: group, Err: errNoClient}
	}
	tc := door.Of(nc)
	waitLog := transport.NewWaitLog(tc.Logger(), "the brokers to learn of the group's settings")
	for attempt := 1; ; attempt++ {
		// Each attempt sends the settings again, or ones that are deleted meanwhile would be awaited forever.
		if err := alterGroupConfig(ctx, tc, group, configs); err != nil {
			return &Error{Op: op, Group: group, Err: err}
		}
		if !someBrokerLags(ctx, tc, group, configs) {
			waitLog.Over()
			return nil
		}
		waitLog.Failed(errSettingsUnknown, "group", group)
		if !backoff.Sleep(ctx, attempt) {
			return &Error{Op: op, Group: group, Err: fmt.Errorf("%w: %w", context.Cause(ctx), errSettingsUnknown)}
		}
	}
}

var errSettingsUnknown = errors.New("the settings are stored, but some broker does not have them yet")

// someBrokerLags reports whether a broker still has a risky default that configs replace. A member
// that joined now could skip records. Values are not compared, because brokers normalize them.
func someBrokerLags(ctx context.Context, tc *transport.Client, group string, configs map[string]string) bool {
	replaced := slices.DeleteFunc(slices.Clone(riskyDefaults), func(d riskyDefault) bool { return configs[d.name] == "" })
	if len(replaced) == 0 {
		return false
	}
	responses, _ := tc.EveryBroker(ctx, query.DescribeConfigsCall(groupResource, group)) // the settings are stored in any case
	return slices.ContainsFunc(responses, func(resp kmsg.Response) bool {
		settings, _ := query.SettingsOf(resp)
		return slices.ContainsFunc(replaced, func(d riskyDefault) bool { return settings[d.name].Value != nil && !d.isChosen(settings) })
	})
}

// alterGroupConfig stores settings of a group with IncrementalAlterConfigs.
func alterGroupConfig(ctx context.Context, tc *transport.Client, group string, configs map[string]string) error {
	res := tc.Lookup().Do(ctx, transport.Call{
		Target: transport.AnyNode(),
		New: func() kmsg.Request {
			req := kmsg.NewPtrIncrementalAlterConfigsRequest()
			r := kmsg.NewIncrementalAlterConfigsRequestResource()
			r.ResourceType = groupResource
			r.ResourceName = group
			for _, name := range slices.Sorted(maps.Keys(configs)) {
				cfg := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
				cfg.Name = name
				cfg.Value = kmsg.StringPtr(configs[name])
				r.Configs = append(r.Configs, cfg)
			}
			req.Resources = append(req.Resources, r)
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			rs := r.(*kmsg.IncrementalAlterConfigsResponse).Resources
			switch {
			case len(rs) == 0:
				return 0, ""
			case rs[0].ErrorMessage != nil:
				return rs[0].ErrorCode, *rs[0].ErrorMessage
			}
			return rs[0].ErrorCode, ""
		},
	})
	if res.Err == nil && len(res.Resp.(*kmsg.IncrementalAlterConfigsResponse).Resources) == 0 {
		return errors.New("the broker's response does not include the group: the settings may not have been changed")
	}
	if errors.Is(res.Err, kerr.InvalidRequest) || errors.Is(res.Err, kerr.UnsupportedVersion) {
		if ok, err := tc.Supports(ctx, transport.CapShareGroups); err == nil && !ok {
			return fmt.Errorf("share groups need Kafka 4.2 or later: %w", res.Err)
		}
	}
	return transport.DeniedGroup(res.Err, kmsg.ACLOperationAlterConfigs, group)
}
