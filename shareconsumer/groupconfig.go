package shareconsumer

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/netclient"
)

// groupResource is the resource type of a group's configuration.
const groupResource kmsg.ConfigResourceType = 32

// SetGroupConfig changes settings of a share group, such as
// share.auto.offset.reset=earliest, share.isolation.level=read_committed,
// share.record.lock.duration.ms and, from Kafka 4.3 on,
// share.delivery.count.limit. They apply to all members until they are changed
// again. The group need not exist yet.
//
// It requires the ALTER_CONFIGS ACL on the group. If ctx is done before the
// response arrives, the settings may still be changed; the call is safe to
// retry.
func SetGroupConfig(ctx context.Context, nc *netclient.Client, group string, configs map[string]string) error {
	const op = "set group config"
	if nc == nil || link.Transport(nc) == nil {
		return &Error{Op: op, Group: group, Err: errNoClient}
	}
	tc := link.Transport(nc)
	res := tc.Lookup().Do(ctx, transport.Call{
		Target: transport.AnyNode(),
		New: func() kmsg.Request {
			req := kmsg.NewPtrIncrementalAlterConfigsRequest()
			r := kmsg.NewIncrementalAlterConfigsRequestResource()
			r.ResourceType, r.ResourceName = groupResource, group
			for _, name := range slices.Sorted(maps.Keys(configs)) {
				cfg := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
				cfg.Name, cfg.Value = name, kmsg.StringPtr(configs[name])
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
	err := res.Err
	if err == nil && len(res.Resp.(*kmsg.IncrementalAlterConfigsResponse).Resources) == 0 {
		err = errors.New("the broker's response does not include the group: the settings may not have been changed")
	}
	if err != nil {
		return &Error{Op: op, Group: group, Err: err}
	}
	return nil
}
