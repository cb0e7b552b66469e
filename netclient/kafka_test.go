package netclient_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// Capabilities are detected correctly on real brokers.
func TestCapabilitiesOfKafka(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		spec kafkatest.Spec
		v    int16
		can  []netclient.Capability
	}{
		"latest":                    {kafkatest.Latest(), 2, []netclient.Capability{netclient.TransactionsV2, netclient.ShareGroups}},
		"latest, TV0":               {kafkatest.TV0(), 0, []netclient.Capability{netclient.ShareGroups}},
		"latest, unstable versions": {kafkatest.Prepared(), 2, []netclient.Capability{netclient.TransactionsV2, netclient.ShareGroups, netclient.TwoPhaseCommit}},
		"3.9":                       {kafkatest.Kafka39(), 0, nil},
	} {
		t.Run(name, func(t *testing.T) {
			nc := newClient(t, kafkatest.Shared(t, tc.spec).Opts()...)
			v, err := nc.TransactionVersion(within(t))
			require.NoError(t, err)
			if !tc.spec.Has(kafkatest.TV2) {
				tc.v, tc.can = 0, nil
			} else if !tc.spec.Has(kafkatest.ShareGroups) {
				tc.can = append([]netclient.Capability(nil), slices.DeleteFunc(tc.can, func(c netclient.Capability) bool { return c == netclient.ShareGroups })...)
			}
			require.Equal(t, tc.v, v)
			var can []netclient.Capability
			for _, k := range []netclient.Capability{
				netclient.TransactionsV2, netclient.ShareGroups, netclient.TwoPhaseCommit,
				netclient.KeepPrepared, netclient.TxnHeartbeat, netclient.TxnShareAcks,
			} {
				ok, err := nc.Supports(within(t), k)
				require.NoError(t, err)
				if ok {
					can = append(can, k)
				}
			}
			require.Equal(t, tc.can, can)
		})
	}
}

// Many sessions start concurrently, and one response is lost.
func TestManySessionsOnKafka(t *testing.T) {
	cluster := kafkatest.Shared(t, kafkatest.Latest())
	nw := faultnet.New()
	t.Cleanup(nw.Close)
	// By default, the lanes grow if some sessions find their coordinator later than others.
	nc := newClient(t, append(cluster.Opts(), kgo.Dialer(nw.Dial), netclient.CoordinatorLanes(4))...)
	lost := nw.Inject(faultnet.Fault{Key: int16(kmsg.InitProducerID), Node: faultnet.Any, Action: faultnet.CutAfter, Skip: 50})
	id := kafkatest.UniqueID(t)
	var sessions sync.WaitGroup
	for i := range 200 {
		sessions.Go(func() {
			if r := initID(within(t), nc, fmt.Sprintf("%s-%d", id, i)); r.Err != nil {
				t.Error(r.Err)
			}
		})
	}
	sessions.Wait()
	require.Equal(t, 1, lost.Hits())
	if cluster.Spec().Has(kafkatest.BatchedLookups) {
		require.Less(t, nw.Requests(int16(kmsg.FindCoordinator)), 20)
	}
	require.LessOrEqual(t, nw.Conns(), 4+1+5, "the lanes' connections to one broker, and to it as a seed")
}

// Authentication and authorization failures are not retried forever.
func TestAuthFailuresOnKafka(t *testing.T) {
	t.Parallel()
	cluster := kafkatest.Shared(t, kafkatest.Secured())
	user := kafkatest.UniqueID(t)
	require.NoError(t, cluster.AddUser(within(t), user))

	id := kafkatest.UniqueID(t)
	r := initID(within(t), newClient(t, cluster.UserOpts(user)...), id)
	require.ErrorIs(t, r.Err, kerr.TransactionalIDAuthorizationFailed)
	require.Equal(t, transport.ClassDenied, r.Class)

	trusting, err := kgo.NewClient(cluster.Opts()...)
	require.NoError(t, err)
	defer trusting.Close()
	dialer := kgo.Dialer(trusting.OptValue(kgo.Dialer).(func(context.Context, string, string) (net.Conn, error)))
	nc := newClient(t, kgo.SeedBrokers(cluster.Seeds()...), dialer,
		kgo.SASL(scram.Auth{User: user, Pass: "wrong"}.AsSha256Mechanism()))
	r = initID(within(t), nc, id)
	require.ErrorIs(t, r.Err, kerr.SaslAuthenticationFailed)
	require.Equal(t, transport.ClassDenied, r.Class)
	require.False(t, r.Sent)

	// The client does not trust the broker's certificate.
	nc = newClient(t, kgo.SeedBrokers(cluster.Seeds()...), kgo.DialTLS())
	r = initID(within(t), nc, id)
	require.Equal(t, transport.ClassDenied, r.Class, "%v", r.Err)
	require.False(t, r.Sent)
	_, err = door.Of(nc).Topic(within(t), "t")
	require.Error(t, err)
}

// docs/security.md shows connectWithOAuth.
func connectWithOAuth(seeds []string, tlsConfig *tls.Config, getToken func(context.Context) (string, error)) (*netclient.Client, error) {
	return netclient.New(
		kgo.SeedBrokers(seeds...),
		kgo.DialTLSConfig(tlsConfig),
		kgo.SASL(oauth.Oauth(func(ctx context.Context) (oauth.Auth, error) {
			token, err := getToken(ctx)
			return oauth.Auth{Token: token}, err
		})),
	)
}

func TestConnectWithOAuth(t *testing.T) {
	t.Parallel()
	c := kafkatest.Shared(t, kafkatest.Secured())
	admin, err := kgo.NewClient(c.Opts()...)
	require.NoError(t, err)
	defer admin.Close()
	nc, err := connectWithOAuth(c.Seeds(), admin.OptValue(kgo.DialTLSConfig).(*tls.Config), func(context.Context) (string, error) {
		return kafkatest.OAuthToken(kafkatest.SuperUser, time.Now().Add(time.Hour)), nil
	})
	require.NoError(t, err)
	defer nc.Close()
	session, err := txnsession.New(nc, kafkatest.UniqueID(t))
	require.NoError(t, err)
	defer session.Close(t.Context())
	require.NoError(t, session.Initialize(t.Context()))
}
