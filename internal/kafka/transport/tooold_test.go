package transport_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
)

func TestVersionErrorsBlameTheBrokerOrTheUsersCaps(t *testing.T) {
	list := transport.Call{Target: transport.AnyNode(), New: func() kmsg.Request { return kmsg.NewPtrListTransactionsRequest() }}
	draft := transport.Call{Target: transport.AnyNode(), New: func() kmsg.Request { return wire.NewTxnHeartbeatRequest() }}
	initV3 := initCall("id")
	initV3.MinVersion = 3
	oldBroker := kfake.MaxVersions(kversion.V2_4_0())
	for name, tc := range map[string]struct {
		opts      []any
		call      transport.Call
		want, not string
	}{
		"missing request":            {[]any{oldBroker}, list, "needs Kafka 3.0 or later", "MaxVersions"},
		"missing request, high caps": {[]any{oldBroker, kgo.MaxVersions(kversion.V3_9_0())}, list, "needs Kafka 3.0 or later", "MaxVersions"},
		"capped request":             {[]any{kgo.MaxVersions(kversion.V2_4_0())}, list, "kgo.MaxVersions", "needs Kafka"},
		"low version":                {[]any{oldBroker}, initV3, "needs Kafka 2.5 or later", "MaxVersions"},
		"low version, high caps":     {[]any{oldBroker, kgo.MaxVersions(kversion.V3_9_0())}, initV3, "needs Kafka 2.5 or later", "MaxVersions"},
		"capped version":             {[]any{kgo.MaxVersions(kversion.V2_4_0())}, initV3, "kgo.MaxVersions", "needs Kafka"},
		"unreleased request":         {nil, draft, "no Kafka release", "MaxVersions"},
	} {
		t.Run(name, func(t *testing.T) {
			err := start(t, tc.opts...).c.Lane().Do(within(t), tc.call).Err
			require.ErrorIs(t, err, kerr.UnsupportedVersion)
			require.ErrorContains(t, err, tc.want)
			require.NotContains(t, err.Error(), tc.not)
		})
	}
}
