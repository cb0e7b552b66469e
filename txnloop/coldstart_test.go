package txnloop_test

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// runCopy copies a record from "in" to "out" for a minute, and returns the output and the error of Run.
func runCopy(t *testing.T, cluster *txntest.Cluster, in txnloop.Source, beforeRun func(), opts ...kgo.Opt) ([]*kgo.Record, error) {
	t.Helper()
	writer, err := kgo.NewClient(cluster.Opts()...)
	require.NoError(t, err)
	require.NoError(t, writer.ProduceSync(t.Context(), &kgo.Record{Topic: "in"}).FirstErr())
	writer.Close()
	nc, err := cluster.NewClient(opts...)
	require.NoError(t, err)
	defer nc.Close()
	loop, err := txnloop.New(nc, in, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, _ *kgo.Record) error {
		tx.Produce(ctx, &kgo.Record{Topic: "out"}, nil)
		return nil
	}))
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	beforeRun()
	if err := loop.Run(ctx); err != nil {
		return nil, err
	}
	return cluster.ReadCommitted(t.Context(), "out")
}

// Some brokers limit the rate of connections that way. The first two are opened before any has worked.
func TestStartSurvivesOneRejectedLogin(t *testing.T) {
	for earlier := 2; earlier < 9; earlier++ {
		t.Run(strconv.Itoa(earlier), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "in", "out"), txntest.Superuser("PLAIN", "user", "secret"))
				var rejected *txntest.Injection
				out, err := runCopy(t, cluster, txnloop.ConsumerGroup("g", []string{"in"}), func() {
					rejected = cluster.Inject(txntest.Fault{
						Key: int16(kmsg.SASLAuthenticate), Node: txntest.AnyNode, Skip: earlier, Action: txntest.Answer, Code: kerr.SaslAuthenticationFailed.Code,
					})
				})
				require.NoError(t, err)
				require.Len(t, out, 1)
				require.Equal(t, 1, rejected.Hits())
			})
		})
	}
}

func TestLoginOfTheGroupsClientShowsThatCredentialsWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "in", "out"), txntest.Superuser("PLAIN", "user", "secret"))
		// The netclient cannot connect until the group's client has had logins accepted and rejected.
		var rejected *txntest.Injection
		out, err := runCopy(t, cluster, txnloop.ConsumerGroup("g", []string{"in"}, kgo.WithHooks(slowConnect(0))), func() {
			rejected = cluster.Inject(txntest.Fault{
				Key: int16(kmsg.SASLAuthenticate), Node: txntest.AnyNode, Skip: 2, Times: 3, Action: txntest.Answer, Code: kerr.SaslAuthenticationFailed.Code,
			})
		}, kgo.WithHooks(slowConnect(time.Second)))
		require.NoError(t, err)
		require.Len(t, out, 1)
		require.Equal(t, 3, rejected.Hits())
	})
}

// slowConnect delays the handshake of each connection.
type slowConnect time.Duration

func (d slowConnect) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.SASLHandshake) {
		time.Sleep(time.Duration(d)) // the bubble's clock
	}
}

func TestRevokedCredentialsEndRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "in", "out"), txntest.Superuser("PLAIN", "user", "secret"))
		_, err := runCopy(t, cluster, txnloop.ConsumerGroup("g", []string{"in"}), func() {
			cluster.Inject(txntest.Fault{
				Key: int16(kmsg.SASLAuthenticate), Node: txntest.AnyNode, Skip: 3, Times: -1, Action: txntest.Answer, Code: kerr.SaslAuthenticationFailed.Code,
			})
		})
		require.ErrorIs(t, err, kerr.SaslAuthenticationFailed)
	})
}

func TestShareGroupOnAnOldBrokerNamesTheRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, "in", "out"), txntest.KfakeOpts(kfake.MaxVersions(kversion.V2_8_0())))
		_, err := runCopy(t, cluster, txnloop.ShareGroup("g", []string{"in"}), func() {})
		require.ErrorContains(t, err, "Kafka 4.2")
	})
}
