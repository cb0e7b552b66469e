package query

import (
	"context"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

// Settings are the configuration entries of a resource.
type Settings map[string]kmsg.DescribeConfigsResponseResourceConfig

// Int returns a numeric setting, if it is there.
func (s Settings) Int(key string) (n int64, ok bool) {
	if s[key].Value == nil {
		return 0, false
	}
	n, err := strconv.ParseInt(*s[key].Value, 10, 64)
	return n, err == nil
}

// Describe returns the named settings of a resource, or all. They are nil only if no broker has responded.
func Describe(ctx context.Context, tc *transport.Client, of transport.Target, kind kmsg.ConfigResourceType, name string, keys ...string) (Settings, error) {
	call := DescribeCall(kind, name, keys...)
	call.Target = of
	res := tc.Lookup().Do(ctx, call)
	if res.Err != nil {
		return nil, res.Err
	}
	return SettingsOf(res.Resp)
}

// DescribeCall returns the call that [Describe] sends.
func DescribeCall(kind kmsg.ConfigResourceType, name string, keys ...string) transport.Call {
	return transport.Call{New: func() kmsg.Request {
		req := kmsg.NewPtrDescribeConfigsRequest()
		resource := kmsg.NewDescribeConfigsRequestResource()
		resource.ResourceType, resource.ResourceName, resource.ConfigNames = kind, name, keys
		req.Resources = append(req.Resources, resource)
		return req
	}}
}

// SettingsOf reads the response to a [DescribeCall].
func SettingsOf(resp kmsg.Response) (_ Settings, err error) {
	settings := make(Settings)
	for _, resource := range resp.(*kmsg.DescribeConfigsResponse).Resources {
		err = kerr.ErrorForCode(resource.ErrorCode)
		for _, cfg := range resource.Configs {
			settings[cfg.Name] = cfg
		}
	}
	return settings, err
}
