package txnloop_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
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
