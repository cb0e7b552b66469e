package netclient_test

import (
	"crypto/tls"
	"crypto/x509"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
)

func TestSeedsAsInBootstrapServers(t *testing.T) {
	t.Parallel()
	addrs := newCluster(t).ListenAddrs()
	a, b := addrs[0], addrs[1]
	for name, seeds := range map[string][]string{
		"separate":        {a, b},
		"joined":          {a + "," + b},
		"spaces":          {" " + a + " , " + b + ",\n"},
		"split at commas": {a, " " + b},
		"protocols":       {"PLAINTEXT://" + a + ",plaintext://" + b},
	} {
		t.Run(name, func(t *testing.T) {
			cl, err := kgo.NewClient(kgo.SeedBrokers(seeds...))
			require.NoError(t, err)
			defer cl.Close()
			copied, err := netclient.FromClient(cl)
			require.NoError(t, err)
			defer copied.Close()
			for _, nc := range []*netclient.Client{newClient(t, kgo.SeedBrokers(seeds...)), copied} {
				require.Equal(t, addrs, nc.KgoClient().OptValue(kgo.SeedBrokers))
				require.NoError(t, initID(within(t), nc, "id").Err)
			}
		})
	}
}

// wrapped is an option as a configuration layer may pass it.
type wrapped struct{ kgo.Opt }

func TestWrappedOptionsKeepTheirSeeds(t *testing.T) {
	t.Parallel()
	addrs := newCluster(t).ListenAddrs()
	a, b := addrs[0], addrs[1]
	login := kgo.SASL(plain.Auth{User: "u", Pass: "p"}.AsMechanism())
	for name, opts := range map[string][]kgo.Opt{
		"separate":   {wrapped{kgo.SeedBrokers(a, b)}},
		"joined":     {wrapped{kgo.SeedBrokers(a + "," + b)}},
		"overriding": {kgo.SeedBrokers("PLAINTEXT://" + b), wrapped{kgo.SeedBrokers(a, b)}},
		"secured":    {wrapped{kgo.SeedBrokers("SASL_SSL://"+a, b)}, wrapped{kgo.DialTLS()}, wrapped{login}},
	} {
		require.Equal(t, addrs, newClient(t, opts...).KgoClient().OptValue(kgo.SeedBrokers), name)
	}
	_, err := netclient.New(wrapped{kgo.SeedBrokers("SSL://" + a)})
	require.ErrorContains(t, err, "needs TLS")
}

func TestNewRejectsSeeds(t *testing.T) {
	addr := newCluster(t).ListenAddrs()[0]
	login := kgo.SASL(plain.Auth{User: "u", Pass: "p"}.AsMechanism())
	for _, tt := range []struct {
		seed string
		opts []kgo.Opt
		want string
	}{
		{"SSL://" + addr, nil, "needs TLS"},
		{addr + ",ssl://" + addr, []kgo.Opt{kgo.DialTLSConfig(nil)}, "needs TLS"},
		{"SASL_SSL://" + addr, []kgo.Opt{login}, "needs TLS"},
		{"SASL_SSL://" + addr, []kgo.Opt{kgo.DialTLS()}, "needs SASL"},
		{"SASL_PLAINTEXT://" + addr, nil, "needs SASL"},
		{"INTERNAL://" + addr, nil, `"INTERNAL" is not PLAINTEXT`},
		{addr + ",127.0.0.1", nil, "give each seed a port"},
		{" , ", nil, "seed"},
	} {
		_, err := netclient.New(append(tt.opts, kgo.SeedBrokers(tt.seed))...)
		require.ErrorContains(t, err, tt.want, tt.seed)
	}
}

func TestSeedsThatNeedTLS(t *testing.T) {
	t.Parallel()
	web := httptest.NewTLSServer(nil) // for its certificate
	web.Close()
	config := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: x509.NewCertPool()}
	config.RootCAs.AddCert(web.Certificate())
	addr := newCluster(t, kfake.TLS(&tls.Config{MinVersion: tls.VersionTLS12, Certificates: web.TLS.Certificates}),
		kfake.EnableSASL(), kfake.Superuser("PLAIN", "u", "p")).ListenAddrs()[0]
	login := kgo.SASL(plain.Auth{User: "u", Pass: "p"}.AsMechanism())
	for _, protocol := range []string{"SASL_SSL://", "SSL://", "PLAINTEXT://"} {
		for _, dial := range []kgo.Opt{kgo.DialTLSConfig(config), kgo.Dialer((&tls.Dialer{Config: config}).DialContext)} {
			require.NoError(t, initID(within(t), newClient(t, kgo.SeedBrokers(protocol+addr), dial, login), "id").Err)
		}
	}
}

func TestSeedThatNeedsTLSIsNeverDialedInPlaintext(t *testing.T) {
	nw := faultnet.New()
	t.Cleanup(nw.Close)
	seed := "SSL://" + newCluster(t).ListenAddrs()[0]
	nc := newClient(t, kgo.SeedBrokers(seed), kgo.Dialer(nw.Dial))
	require.ErrorContains(t, nc.Ping(within(t)), "needs TLS")
	require.Empty(t, nw.Log())

	nw.DownAll()
	err := nc.Ping(within(t))
	require.Error(t, err)
	require.NotContains(t, err.Error(), "needs TLS")
}
