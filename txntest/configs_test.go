package txntest_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/txntest"
)

func brokerConfig(t *testing.T, c *txntest.Cluster, name string) string {
	t.Helper()
	configs, err := kadm.NewClient(kgoClient(t, c)).DescribeBrokerConfigs(ctxOf(t), 0)
	require.NoError(t, err)
	for _, cfg := range configs[0].Configs {
		if cfg.Key == name {
			return cfg.MaybeValue()
		}
	}
	return ""
}

func TestMaxTimeoutOfTheUserApplies(t *testing.T) {
	t.Parallel()
	c := oneNode(t, txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transaction.max.timeout.ms": "30000"})))
	r := newRaw(t, c, "id")
	require.Equal(t, kerr.InvalidTransactionTimeout.Code, r.tryInit().ErrorCode)
	r.timeout /= 2
	require.Zero(t, r.tryInit().ErrorCode)
	require.Equal(t, "30000", brokerConfig(t, c, "transaction.max.timeout.ms"))
	require.Equal(t, "900000", brokerConfig(t, oneNode(t), "transaction.max.timeout.ms"))
	r = newRaw(t, oneNode(t, txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transaction.max.timeout.ms": "2147483647"}))), "id")
	r.timeout = 24 * time.Hour
	require.Zero(t, r.tryInit().ErrorCode)
}

func TestMaxTimeoutDoesNotEndTwoPhaseTransactions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := oneNode(t, txntest.KIP939(), txntest.InMemory(),
			txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transaction.max.timeout.ms": "1000"})))
		r := newRaw(t, c, "id")
		r.edit = twoPhase
		o := r.init()
		r.work(o, 0, "x", 5)
		time.Sleep(time.Minute) // the bubble's clock
		require.Equal(t, "Ongoing", r.describe().State)
		code, _ := r.endTxn(o, true, 5)
		require.Zero(t, code)
		require.Equal(t, []string{"x"}, committed(t, c))
	})
}

// Otherwise kfake would end transactions and locks by its own clock.
func TestAlteredBrokerConfigsDoNotReachKfake(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := oneNode(t, txntest.InMemory(), txntest.KIP1289(txntest.LocksHeld))
		adm := kadm.NewClient(kgoClient(t, c))
		alter := func(alter func(context.Context, []kadm.AlterConfig, ...int32) (kadm.AlterConfigsResponses, error), name, value string) {
			resps, err := alter(t.Context(), []kadm.AlterConfig{{Name: name, Value: &value}})
			require.NoError(t, err)
			require.NoError(t, resps[0].Err)
		}
		alter(adm.AlterBrokerConfigsState, "log.retention.ms", "1000000")
		groupConfigs(t, c.Opts(), "g", map[string]string{"share.auto.offset.reset": "earliest"})
		a, b := shareOn(t, c.Opts(), 0, "g", "t"), shareOn(t, c.Opts(), 0, "g", "t")
		produceTo(t, c.Opts(), "t", 0, "x")
		require.Len(t, a.fetch(), 1)
		r := newRaw(t, c, "id")
		o := r.init()
		a.mustStage(r, o, one(0, accept))
		time.Sleep(50 * time.Second) // the bubble's clock, past the lock
		require.Empty(t, b.fetch())
		code, _ := r.endTxn(o, true, 5)
		require.Zero(t, code)

		alter(adm.AlterBrokerConfigs, "transaction.max.timeout.ms", "50000")
		require.Equal(t, "50000", brokerConfig(t, c, "transaction.max.timeout.ms"))
		require.Equal(t, kerr.InvalidTransactionTimeout.Code, r.tryInit().ErrorCode)
		r.timeout /= 2
		r.init()
		alter(adm.AlterBrokerConfigs, "log.retention.ms", "1000001")
		require.Equal(t, "50000", brokerConfig(t, c, "transaction.max.timeout.ms"))
		r.init()
	})
}

// A rejected renewal leaves the lock unchanged.
func TestGroupThatForbidsRenewals(t *testing.T) {
	t.Parallel()
	onShareBackends(t, map[string]string{"share.renew.acknowledge.enable": "false"}, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.produce("0")
		require.Equal(t, []got{{0, 0, 0, 1}}, a.await())
		resp := a.tryAck(a.next, true, acks(a, one(0, renew)))
		a.next++
		require.Zero(t, resp.ErrorCode)
		p := resp.Topics[0].Partitions[0]
		require.Equal(t, kerr.InvalidRecordState.Code, p.ErrorCode)
		require.Contains(t, *p.ErrorMessage, "ene", "it says why")
		require.Zero(t, a.ack(one(0, accept)))
	})
}

// An older release does not know the later settings.
func TestGroupSettingsByRelease(t *testing.T) {
	t.Parallel()
	const limit, renewals, deadLetters = "share.delivery.count.limit", "share.renew.acknowledge.enable", "errors.deadletterqueue.topic.name"
	for name, c := range map[string]struct {
		versions *kversion.Versions
		known    []string
	}{
		"4.2": {kversion.V4_2_0(), nil},
		"4.3": {kversion.V4_3_0(), []string{limit, renewals}},
		"4.4": {kversion.V4_4_0(), []string{limit, renewals, deadLetters}},
	} {
		t.Run(name, func(t *testing.T) {
			cl := kgoClient(t, txntest.NewCluster(t, txntest.NumBrokers(1), txntest.KfakeOpts(kfake.MaxVersions(c.versions))))
			alter := func(name, value string) int16 {
				req := kmsg.NewPtrIncrementalAlterConfigsRequest()
				res := kmsg.NewIncrementalAlterConfigsRequestResource()
				res.ResourceType, res.ResourceName = kmsg.ConfigResourceTypeGroupConfig, "g"
				res.Configs = []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Value: &value}}
				req.Resources = append(req.Resources, res)
				resp, err := req.RequestWith(ctxOf(t), cl)
				require.NoError(t, err)
				return resp.Resources[0].ErrorCode
			}
			values := func() map[string]string {
				req := kmsg.NewPtrDescribeConfigsRequest()
				res := kmsg.NewDescribeConfigsRequestResource()
				res.ResourceType, res.ResourceName = kmsg.ConfigResourceTypeGroupConfig, "g"
				req.Resources = append(req.Resources, res)
				resp, err := req.RequestWith(ctxOf(t), cl)
				require.NoError(t, err)
				all := make(map[string]string)
				for _, cfg := range resp.Resources[0].Configs {
					if cfg.Value != nil {
						all[cfg.Name] = *cfg.Value
					}
				}
				return all
			}
			for _, kv := range [][2]string{{limit, "7"}, {renewals, "false"}, {deadLetters, "dead"}} {
				code := alter(kv[0], kv[1])
				if !slices.Contains(c.known, kv[0]) {
					require.Equal(t, kerr.InvalidConfig.Code, code, kv[0])
					require.NotContains(t, values(), kv[0])
					continue
				}
				require.Zero(t, code, kv[0])
				require.Equal(t, kv[1], values()[kv[0]])
			}
			require.Equal(t, kerr.InvalidConfig.Code, alter(renewals, "maybe"))
		})
	}
}

// The name is taken even if the consumer group has offsets only.
func TestShareGroupNamedLikeAConsumerGroup(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		cl, err := kgo.NewClient(be.opts...)
		require.NoError(t, err)
		defer cl.Close()
		group := be.group + "-taken"
		var offsets kadm.Offsets
		offsets.AddOffset(be.topic, 0, 1, -1)
		require.NoError(t, kadm.NewClient(cl).CommitAllOffsets(ctxOf(t), group, offsets))
		req := kmsg.NewPtrShareGroupHeartbeatRequest()
		req.GroupID, req.MemberID, req.SubscribedTopicNames = group, "00000000-0000-0000-0000-000000000001", []string{be.topic}
		resp, err := cl.Request(ctxOf(t), req)
		require.NoError(t, err)
		require.Equal(t, kerr.GroupIDNotFound.Code, resp.(*kmsg.ShareGroupHeartbeatResponse).ErrorCode)
	})
}
