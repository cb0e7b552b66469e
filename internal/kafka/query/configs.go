package query

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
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

// DescribeConfigs returns the named settings of a resource, or all. They are nil only if no broker has responded.
// The resource's own error is returned without a retry. Use it for a best-effort lookup, or to learn a
// setting's source; otherwise see [ConfigValues].
func DescribeConfigs(ctx context.Context, tc *transport.Client, of transport.Target, kind kmsg.ConfigResourceType, name string, keys ...string) (Settings, error) {
	call := DescribeConfigsCall(kind, name, keys...)
	call.Target = of
	res := tc.Lookup().Do(ctx, call)
	if res.Err != nil {
		return nil, res.Err
	}
	return SettingsOf(res.Resp)
}

// DescribeConfigsCall returns the call that [DescribeConfigs] sends.
func DescribeConfigsCall(kind kmsg.ConfigResourceType, name string, keys ...string) transport.Call {
	return transport.Call{New: func() kmsg.Request { return request.DescribeConfigs(kind, []string{name}, keys...) }}
}

// SettingsOf reads the response to a [DescribeConfigsCall].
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

// ErrUnreachable is returned by [ConfigValues] for a broker that is down.
var ErrUnreachable = errors.New("the broker does not respond")

// ConfigValues returns all configs of a topic or a broker that have a value. Unlike [DescribeConfigs], it
// retries the resource's own error if that is transient. Use it if the caller cannot continue without the values.
func ConfigValues(ctx context.Context, tc *transport.Client, of transport.Target, kind kmsg.ConfigResourceType, name string) (map[string]string, error) {
	call := DescribeConfigsCall(kind, name)
	call.Target = of
	call.Code = func(r kmsg.Response) (int16, string) {
		for _, r := range r.(*kmsg.DescribeConfigsResponse).Resources {
			return r.ErrorCode, transport.Text(r.ErrorMessage)
		}
		return kerr.UnknownServerError.Code, ""
	}
	// Retrying will not make a missing topic appear.
	call.StopIf = func(r transport.Result) bool { return errors.Is(r.Err, kerr.UnknownTopicOrPartition) }
	res := tc.Lookup().Do(ctx, call)
	switch {
	case res.Class == transport.ClassRefresh:
		return nil, fmt.Errorf("%w: %w", ErrUnreachable, res.Err)
	case res.Err != nil:
		return nil, res.Err
	}
	settings, _ := SettingsOf(res.Resp) // Code has seen the error
	values := make(map[string]string)
	for key, s := range settings {
		if s.Value != nil {
			values[key] = *s.Value
		}
	}
	return values, nil
}
