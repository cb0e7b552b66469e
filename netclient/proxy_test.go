package netclient_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txntest"
)

// oldProxies imitate two kinds of proxy that know only the requests of Kafka 3.9.
func oldProxies() map[string]faultnet.Fault {
	known := kversion.V3_9_0()
	return map[string]faultnet.Fault{
		"cuts newer requests": {
			Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.CutBefore,
			Match: func(req faultnet.Request) bool {
				highest, isKnown := known.LookupMaxKeyVersion(req.Key)
				return req.Key != int16(kmsg.ApiVersions) && (!isKnown || req.Version > highest)
			},
		},
		// The response still says that the cluster uses transaction version 2.
		"hides newer versions": {
			Key: int16(kmsg.ApiVersions), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
			Edit: func(_ kmsg.Request, resp kmsg.Response) {
				versions := resp.(*kmsg.ApiVersionsResponse)
				versions.ApiKeys = slices.DeleteFunc(versions.ApiKeys, func(key kmsg.ApiVersionsResponseApiKey) bool { return !known.HasKey(key.ApiKey) })
				for i, key := range versions.ApiKeys {
					highest, _ := known.LookupMaxKeyVersion(key.ApiKey)
					versions.ApiKeys[i].MaxVersion = min(key.MaxVersion, highest)
				}
			},
		},
	}
}

// docs/compatibility.md advises the option, and quotes the errors that occur without it.
func TestMaxVersionsLetsTransactionsPassAnOlderProxy(t *testing.T) {
	t.Parallel()
	symptoms := map[string]string{
		"cuts newer requests":  "broker closed the connection",
		"hides newer versions": "needs version 12, but the negotiated version is 11",
	}
	for name, proxy := range oldProxies() {
		t.Run(name, func(t *testing.T) {
			bubble.WithKit(t, func(k *testkit.Kit, _ *txntest.Cluster) {
				injected := k.Net.Inject(proxy)
				require.ErrorContains(k, commitValue(k, k.Client(kgo.WithLogger(new(testkit.Log))), "failed"), symptoms[name])
				require.Positive(k, injected.Hits())

				nc := k.Client(kgo.MaxVersions(kversion.V3_9_0()))
				require.NoError(k, commitValue(k, nc, "committed"))
				require.Equal(k, []string{"committed"}, testkit.Values(k.Committed()))
				for _, lost := range []netclient.Capability{netclient.TransactionsV2, netclient.ShareGroups} {
					isSupported, err := nc.Supports(k.Ctx(), lost)
					require.NoError(k, err)
					require.False(k, isSupported, lost)
				}
			}, txntest.SeedTopics(1, "t"))
		})
	}
}

// commitValue writes a value to the kit's topic in a transaction of a new session.
func commitValue(k *testkit.Kit, nc *netclient.Client, value string) error {
	ctx := k.Within(time.Minute)
	session := k.Session(nc, "writer")
	p, err := producer.New(session, kgo.DefaultProduceTopic(k.Topic))
	require.NoError(k, err)
	if err := session.Initialize(ctx); err != nil {
		return err
	}
	require.NoError(k, session.Begin(ctx))
	p.Produce(ctx, kgo.StringRecord(value), nil)
	return session.Commit(ctx)
}
