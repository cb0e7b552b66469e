package doctest_test

import (
	"context"
	"crypto/tls"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/oauth"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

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
