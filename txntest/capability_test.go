package txntest_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

// A KIP counts as supported only if every node has it.
func TestClusterAnnouncesItsKIPs(t *testing.T) {
	t.Parallel()
	all := []netclient.Capability{
		netclient.TransactionsV2, netclient.ShareGroups, netclient.TwoPhaseCommit,
		netclient.KeepPrepared, netclient.TxnHeartbeat, netclient.TxnShareAcks,
	}
	kafkas := []netclient.Capability{netclient.TransactionsV2, netclient.ShareGroups}
	with := func(more ...netclient.Capability) []netclient.Capability {
		return append(append([]netclient.Capability(nil), kafkas...), more...)
	}
	for _, tt := range []struct {
		name string
		opts []txntest.Opt
		want []netclient.Capability
	}{
		{"plain", nil, kafkas},
		{"KIP-939", []txntest.Opt{txntest.KIP939()}, with(netclient.TwoPhaseCommit, netclient.KeepPrepared)},
		{"KIP-1309", []txntest.Opt{txntest.KIP1309()}, with(netclient.TwoPhaseCommit, netclient.TxnHeartbeat)}, // v7 is above v6
		{"KIP-1289", []txntest.Opt{txntest.KIP1289(txntest.LocksHeld)}, with(netclient.TxnShareAcks)},
		{"all", []txntest.Opt{txntest.KIP939(), txntest.KIP1309(), txntest.KIP1289(txntest.LocksExpire)}, all},
		{"one old node", []txntest.Opt{txntest.KIP939(), txntest.KIP1309(), txntest.KIP1289(txntest.LocksExpire), txntest.OldNode(1)}, kafkas},
		{"TV0", []txntest.Opt{txntest.TransactionVersion(0)}, kafkas[1:]},
		{"transaction.version 1", []txntest.Opt{txntest.TransactionVersion(1)}, kafkas[1:]},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := txntest.NewCluster(t, tt.opts...)
			nc, err := c.NewClient()
			require.NoError(t, err)
			defer nc.Close()
			var got []netclient.Capability
			for _, k := range all {
				ok, err := nc.Supports(ctxOf(t), k)
				require.NoError(t, err)
				if ok {
					got = append(got, k)
				}
			}
			require.Equal(t, tt.want, got)
		})
	}
}

// As brokers do. The features have an epoch, without which kgo ignores them.
func TestOldNodeClosesOnUnknownRequests(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(2), txntest.SeedTopics(1, "t"), txntest.KIP939(), txntest.KIP1309(), txntest.OldNode(1))
	r := newRaw(t, c, "id")
	versions := func() *kmsg.ApiVersionsResponse {
		req := kmsg.NewPtrApiVersionsRequest()
		req.ClientSoftwareName, req.ClientSoftwareVersion = "x", "1"
		return r.call(capped{req, 4}).(*kmsg.ApiVersionsResponse)
	}
	highest := func(v *kmsg.ApiVersionsResponse, key int16) int16 {
		for _, k := range v.ApiKeys {
			if k.ApiKey == key {
				return k.MaxVersion
			}
		}
		return -1
	}
	features := func(v *kmsg.ApiVersionsResponse) map[string]int16 {
		levels := make(map[string]int16)
		for _, f := range v.FinalizedFeatures {
			levels[f.Name] = f.MaxVersionLevel
		}
		return levels
	}
	v := versions()
	require.EqualValues(t, wire.SessionTimeoutVersion, highest(v, int16(kmsg.InitProducerID)))
	require.EqualValues(t, 0, highest(v, wire.TxnHeartbeatKey))
	require.EqualValues(t, 1, features(v)[wire.KeepPreparedProof.Feature])
	require.EqualValues(t, 1, features(v)[wire.TxnHeartbeatProof.Feature])
	require.NotContains(t, features(v), wire.TxnShareAcksProof.Feature)
	require.GreaterOrEqual(t, v.FinalizedFeaturesEpoch, int64(0))
	r.node = 1
	v = versions()
	require.EqualValues(t, 5, highest(v, int16(kmsg.InitProducerID)))
	require.EqualValues(t, -1, highest(v, wire.TxnHeartbeatKey))
	require.NotContains(t, features(v), wire.KeepPreparedProof.Feature)

	for name, req := range map[string]kmsg.Request{
		"an unknown key":     anyKey{kmsg.NewPtrListGroupsRequest(), wire.TxnHeartbeatKey},
		"a key nobody has":   anyKey{kmsg.NewPtrListGroupsRequest(), 31_000},
		"a version too high": anyVersion{wire.NewInitProducerIDRequest(), wire.TwoPhaseCommitVersion},
	} {
		before := kgoPing(t, c)
		conn := dialNode(t, c, 1)
		conn.send(1, req)
		conn.closed(name)
		require.Equal(t, before, kgoPing(t, c))
	}
}

func kgoPing(t *testing.T, c *txntest.Cluster) error {
	t.Helper()
	return kgoClient(t, c, kgo.RetryTimeout(0)).Ping(ctxOf(t))
}

// anyKey is a request with another's key.
type anyKey struct {
	kmsg.Request

	key int16
}

func (a anyKey) Key() int16 { return a.key }

// anyVersion is a request that claims a version.
type anyVersion struct {
	kmsg.Request

	version int16
}

func (a anyVersion) GetVersion() int16 { return a.version }

// A feature finalized while the cluster is running takes effect immediately.
func TestUpdateTransactionVersion(t *testing.T) {
	t.Parallel()
	c := oneNode(t, txntest.TransactionVersion(0))
	r := newRaw(t, c, "id")
	up := kmsg.NewPtrUpdateFeaturesRequest()
	f := kmsg.NewUpdateFeaturesRequestFeatureUpdate()
	f.Feature, f.MaxVersionLevel, f.UpgradeType = "transaction.version", 2, 1
	up.FeatureUpdates = append(up.FeatureUpdates, f)
	require.Zero(t, r.call(up).(*kmsg.UpdateFeaturesResponse).ErrorCode)
	o := r.init()
	r.work(o, 0, "x", 5)
	code, _ := r.endTxn(o, true, 5)
	require.Zero(t, code)
}

// Corner case 9 of KIP-1289.
func TestStagingOnAnOldNode(t *testing.T) {
	t.Parallel()
	keys := func(t *testing.T, cl *kgo.Client, node int) (acknowledge, add bool) {
		t.Helper()
		req := kmsg.NewPtrApiVersionsRequest()
		req.ClientSoftwareName, req.ClientSoftwareVersion = "test", "1"
		kresp, err := cl.Broker(node).Request(ctxOf(t), req)
		require.NoError(t, err)
		resp := kresp.(*kmsg.ApiVersionsResponse)
		require.Zero(t, resp.ErrorCode)
		for _, k := range resp.ApiKeys {
			acknowledge = acknowledge || k.ApiKey == wire.TxnShareAcknowledgeKey
			add = add || k.ApiKey == wire.AddShareAcksToTxnKey
		}
		return acknowledge, add
	}
	for _, tt := range []struct {
		name string
		opts []txntest.Opt
		have []bool
	}{
		{"none", nil, []bool{false, false}},
		{"all", []txntest.Opt{txntest.KIP1289(txntest.LocksExpire)}, []bool{true, true}},
		{"a mixed cluster", []txntest.Opt{txntest.KIP1289(txntest.LocksExpire), txntest.OldNode(1)}, []bool{true, false}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := txntest.NewCluster(t, append(tt.opts, txntest.NumBrokers(2), txntest.SeedTopics(1, "t"))...)
			cl := kgoClient(t, c, kgo.MaxVersions(nil))
			for node, have := range tt.have {
				acknowledge, add := keys(t, cl, node)
				require.Equal(t, have, acknowledge)
				require.Equal(t, have, add)
				// kgo does not send requests that the broker does not advertise. Send them
				// anyway, like a client that does not check.
				require.Equal(t, have, responds(t, c, node, wire.NewTxnShareAcknowledgeRequest()))
				require.Equal(t, have, responds(t, c, node, wire.NewAddShareAcksToTxnRequest()))
			}
		})
	}
}
