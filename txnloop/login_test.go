package txnloop_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// withSASL returns the setups with a cluster of four brokers that requires a password.
func withSASL(setups ...setup) (secured []setup) {
	for _, s := range setups {
		s.cluster = append(slices.Clip(s.cluster), txntest.NumBrokers(4), txntest.Superuser("PLAIN", "user", "secret"))
		secured = append(secured, s)
	}
	return secured
}

// rejectLogins fails every new connection of the process. Open ones stay authenticated, as in Kafka.
func (p *process) rejectLogins() *faultnet.Injection {
	return p.inject(kmsg.SASLAuthenticate, faultnet.Answer, faultnet.Forever, kerr.SaslAuthenticationFailed.Code)
}

// groupClientID tells the group's client from the netclient.
const groupClientID = "member"

// runWithFewConnections starts a member whose group client keeps only the connections that are in constant use.
// kgo sends each Metadata request to another broker, so most of them need a new connection.
func (k *kit) runWithFewConnections() *process {
	in := k.consumerGroup(kgo.ClientID(groupClientID), kgo.ConnIdleTimeout(2*time.Second), kgo.DisableClientMetrics())
	return k.process().run(in, k.mirror)
}

// showsRejection calls step, which takes a second, until d has passed. It reports whether Status has shown a
// rejected login meanwhile. The member must stay ready.
func (p *process) showsRejection(d time.Duration, step func()) (isShown bool) {
	p.k.Helper()
	for range d / time.Second {
		step()
		st := p.Status()
		require.True(p.k, st.Ready, "Status: %v", st.Err)
		isShown = isShown || errors.Is(st.Err, kerr.SaslAuthenticationFailed)
	}
	return isShown
}

// outlastsRotation rejects the logins of the group's client for minutes. The loop must report that, and keep running.
func (p *process) outlastsRotation(step func()) {
	k := p.k
	k.Helper()
	rejected := p.net.Inject(faultnet.Fault{
		Key: int16(kmsg.SASLAuthenticate), Node: faultnet.Any, Times: faultnet.Forever,
		Action: faultnet.Answer, Code: kerr.SaslAuthenticationFailed.Code,
		Match: func(r faultnet.Request) bool { return r.ClientID == groupClientID },
	})
	require.True(k, p.showsRejection(4*time.Minute, step))
	require.Positive(k, rejected.Hits())
	require.NotEmpty(k, p.said("loop failure"))
	require.ErrorIs(k, p.awaitFailure("poll").Err, kerr.SaslAuthenticationFailed)

	rejected.Remove()
	p.showsRejection(20*time.Second, step)
	require.False(k, p.showsRejection(20*time.Second, step))
	require.NoError(k, p.Status().Err)
}

// The connections for fetches, heartbeats and transactions stay open, and no record is delayed.
func TestBusyLoopOutlastsRejectedLogins(t *testing.T) {
	on(t, withSASL(cooperative, kip848), 1, func(k *kit) {
		p := k.runWithFewConnections()
		p.awaitPartitions(1)
		commitOne := func() {
			k.produce(1)
			k.pass(time.Second)
			require.EqualValues(k, k.sent, p.Stats().Records, "Status: %v", p.Status().Err)
		}
		require.False(k, p.showsRejection(10*time.Second, commitOne))
		p.outlastsRotation(commitOne)
		k.finished()
		require.NoError(k, p.stop())
	})
}

// A member without partitions lists no offsets, so only its polls can tell of the rejections.
func TestStandbyMemberOutlastsRejectedLogins(t *testing.T) {
	on(t, withSASL(cooperative, kip848), 1, func(k *kit) {
		active := k.run(k.mirror)
		active.awaitPartitions(1)
		standby := k.runWithFewConnections()
		k.pass(10 * time.Second)
		standby.awaitPartitions(0)
		standby.outlastsRotation(func() { k.pass(time.Second) })

		require.NoError(k, active.stop())
		k.produce(3)
		standby.awaitRecords(3)
		k.finished()
		require.NoError(k, standby.stop())
	})
}

func TestWrongCredentialsAtTheStartEndRun(t *testing.T) {
	on(t, withSASL(cooperative, kip848, withClaims), 1, func(k *kit) {
		p := k.process()
		rejected := p.rejectLogins()
		require.ErrorIs(k, p.run(k.source(), k.mirror).wait(), kerr.SaslAuthenticationFailed)
		require.Positive(k, rejected.Hits())
	})
}

func TestRejectedLoginsEndRunOnceItsConnectionsAreLost(t *testing.T) {
	on(t, withSASL(cooperative, kip848, withClaims), 1, func(k *kit) {
		p := k.run(k.mirror)
		k.produce(1)
		p.awaitRecords(1)
		rejected := p.rejectLogins()
		p.net.DownAll()
		p.net.UpAll()
		require.ErrorIs(k, p.wait(), kerr.SaslAuthenticationFailed)
		require.Positive(k, rejected.Hits())
	})
}

// docs/security.md advises keeping the old credentials valid until every process has the new ones.
func TestLoopOutlastsARotationOnlyWhileItsCredentialsStayValid(t *testing.T) {
	t.Parallel()
	for _, keepsOld := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			const mechanism = "SCRAM-SHA-256"
			cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "orders", "bills"),
				txntest.Superuser(mechanism, "admin", "secret"))
			cl, err := kgo.NewClient(cluster.Opts()...)
			require.NoError(t, err)
			defer cl.Close()
			alterUsers := func(deleted []kadm.DeleteSCRAM, added ...kadm.UpsertSCRAM) {
				altered, err := kadm.NewClient(cl).AlterUserSCRAMs(t.Context(), deleted, added)
				require.NoError(t, err)
				require.NoError(t, altered.Error())
			}
			user := func(name string) kadm.UpsertSCRAM {
				return kadm.UpsertSCRAM{User: name, Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "secret"}
			}
			order := func() {
				require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr())
				time.Sleep(20 * time.Second) // the bubble's clock
			}

			alterUsers(nil, user("old"))
			nc, err := netclient.New(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.Dialer(testkit.DialerOf(t, cluster.Opts())),
				kgo.SASL(scram.Auth{User: "old", Pass: "secret"}.AsSha256Mechanism()))
			require.NoError(t, err)
			defer nc.Close()
			loop, err := txnloop.New(nc, txnloop.ConsumerGroup("billing", []string{"orders"}), func(context.Context, *txnloop.Tx, []*kgo.Record) error { return nil })
			require.NoError(t, err)
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			ended := make(chan error, 1)
			go func() { ended <- loop.Run(ctx) }()
			order()

			alterUsers(nil, user("new"))
			if !keepsOld {
				alterUsers([]kadm.DeleteSCRAM{{User: "old", Mechanism: kadm.ScramSha256}})
			}
			require.NoError(t, cluster.RestartNode(0)) // the loop needs new connections
			order()
			stop()
			if keepsOld {
				require.NoError(t, <-ended)
				require.EqualValues(t, 2, loop.Stats().Records)
			} else {
				require.ErrorIs(t, <-ended, kerr.SaslAuthenticationFailed)
			}
		})
	}
}
