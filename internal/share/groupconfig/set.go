package groupconfig

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// Set stores settings of a group. It waits until no broker has a risky default that they replace.
func Set(ctx context.Context, tc *transport.Client, group string, configs map[string]string) error {
	waitLog := transport.NewWaitLog(tc.Logger(), "the brokers to learn of the group's settings")
	for attempt := 1; ; attempt++ {
		// Each attempt sends the settings again, or ones that are deleted meanwhile would be awaited forever.
		if err := alter(ctx, tc, group, configs); err != nil {
			return err
		}
		if !someBrokerLags(ctx, tc, group, configs) {
			waitLog.Over()
			return nil
		}
		waitLog.Failed(errSettingsUnknown, "group", group)
		if !wait.Doubling(50*time.Millisecond, time.Second).Sleep(ctx, attempt) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), errSettingsUnknown)
		}
	}
}

var errSettingsUnknown = errors.New("the settings are stored, but some broker does not have them yet")

// someBrokerLags reports whether a broker still has a risky default that configs replace. A member
// that joined now could skip records. Values are not compared, because brokers normalize them.
func someBrokerLags(ctx context.Context, tc *transport.Client, group string, configs map[string]string) bool {
	replaced := slices.DeleteFunc(slices.Clone(RiskyDefaults), func(d RiskyDefault) bool { return configs[d.Name] == "" })
	if len(replaced) == 0 {
		return false
	}
	responses, _ := tc.EveryBroker(ctx, query.DescribeConfigsCall(Resource, group)) // the settings are stored in any case
	return slices.ContainsFunc(responses, func(resp kmsg.Response) bool {
		settings, _ := query.SettingsOf(resp)
		return slices.ContainsFunc(replaced, func(d RiskyDefault) bool { return settings[d.Name].Value != nil && !d.IsChosen(settings) })
	})
}

// alter stores settings of a group with IncrementalAlterConfigs.
func alter(ctx context.Context, tc *transport.Client, group string, configs map[string]string) error {
	res := tc.Lookup().Do(ctx, transport.Call{
		Target: transport.AnyNode(),
		New: func() kmsg.Request {
			req := kmsg.NewPtrIncrementalAlterConfigsRequest()
			r := kmsg.NewIncrementalAlterConfigsRequestResource()
			r.ResourceType = Resource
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
	return transport.DeniedGroup(explainUnsupported(ctx, tc, res.Err), kmsg.ACLOperationAlterConfigs, group)
}

// explainUnsupported names the cause if a request has failed because the cluster has no share groups.
func explainUnsupported(ctx context.Context, tc *transport.Client, err error) error {
	if errors.Is(err, kerr.InvalidRequest) || errors.Is(err, kerr.UnsupportedVersion) {
		if ok, unknown := tc.Supports(ctx, transport.CapShareGroups); unknown == nil && !ok {
			return fmt.Errorf("share groups need Kafka 4.2 or later (%w): %w", kerr.UnsupportedVersion, err)
		}
	}
	return err
}
