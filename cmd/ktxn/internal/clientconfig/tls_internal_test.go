package clientconfig

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEncryptedKeysOfOpenSSLAndJava(t *testing.T) {
	files, err := filepath.Glob("testdata/*.key")
	require.NoError(t, err)
	require.Len(t, files, 7)
	load := func(key, password string) error {
		env := map[string]string{
			"KTXN_BOOTSTRAP_SERVERS": "unused:1", "KTXN_SSL_CERTIFICATE_LOCATION": "testdata/client.crt", "KTXN_SSL_KEYSTORE_KEY": key, "KTXN_SSL_KEY_PASSWORD": password,
		}
		_, err := Load(nil, func(name string) string { return env[name] })
		return err
	}
	for _, file := range files {
		key, err := setting{value: file}.readText()
		require.NoError(t, err)
		require.NoError(t, load(key, "hunter2ü"), file)
		require.NoError(t, load(strings.ReplaceAll(key, "\n", ""), "hunter2ü"), file)
		require.ErrorContains(t, load(key, "hunter3"), "KTXN_SSL_KEY_PASSWORD", file)
		require.ErrorContains(t, load(key, ""), "KTXN_SSL_KEY_PASSWORD", file)

		block, _ := pem.Decode([]byte(key))
		if block.Headers["DEK-Info"] != "" {
			continue
		}
		var info encryptedKeyInfo
		_, err = asn1.Unmarshal(block.Bytes, &info)
		require.NoError(t, err)
		info.Data = info.Data[1:]
		block.Bytes, err = asn1.Marshal(info)
		require.NoError(t, err)
		require.ErrorIs(t, load(string(pem.EncodeToMemory(block)), "hunter2ü"), errKeyEncryption, file)
	}
}

// issued is a certificate with its key.
type issued struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// issue returns a self-signed certificate if issuer is nil.
func issue(t *testing.T, issuer *issued, name string, template x509.Certificate) *issued {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template.Subject.CommonName, template.BasicConstraintsValid = name, true
	template.NotAfter = cmp.Or(template.NotAfter, time.Now().Add(24*time.Hour))
	issuer = cmp.Or(issuer, &issued{&template, key})
	der, err := x509.CreateCertificate(rand.Reader, &template, issuer.cert, &key.PublicKey, issuer.key)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return &issued{cert, key}
}

func TestCommonNameIsMatchedAsInJava(t *testing.T) {
	ca := issue(t, nil, "ca", x509.Certificate{IsCA: true})
	limited := issue(t, ca, "limited", x509.Certificate{IsCA: true, PermittedDNSDomains: []string{"a.test"}})
	var bare x509.Certificate
	withIP := x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	netscape := func(bits byte) x509.Certificate {
		return x509.Certificate{ExtraExtensions: []pkix.Extension{{Id: []int{2, 16, 840, 1, 113730, 1, 1}, Value: []byte{asn1.TagBitString, 2, 0, bits}}}}
	}
	pinned := issue(t, nil, "k.a.test", x509.Certificate{KeyUsage: x509.KeyUsageCertSign})
	d := tlsDialer{roots: certPoolOf([]*x509.Certificate{ca.cert, pinned.cert})}
	for name, c := range map[string]struct {
		broker     *issued
		host, want string
	}{
		"equal":                   {issue(t, ca, "K.a.test", bare), "k.a.test", ""},
		"wildcard":                {issue(t, ca, "*.a.test", bare), "k.a.test", ""},
		"self-signed and trusted": {pinned, "k.a.test", ""},
		"beside an IP address":    {issue(t, ca, "k.a.test", withIP), "k.a.test", ""},
		"within constraints":      {issue(t, limited, "k.a.test", bare), "k.a.test", ""},
		"outside constraints":     {issue(t, limited, "k.b.test", bare), "k.b.test", "not permitted"},
		"another host":            {issue(t, ca, "k.b.test", bare), "k.a.test", "valid for k.b.test"},
		"beside a DNS name":       {issue(t, ca, "k.a.test", x509.Certificate{DNSNames: []string{"b.test"}}), "k.a.test", "valid for b.test"},
		"an IP address":           {issue(t, ca, "127.0.0.1", bare), "127.0.0.1", "use SANs"},
		"for signatures":          {issue(t, ca, "k.a.test", x509.Certificate{KeyUsage: x509.KeyUsageDigitalSignature}), "k.a.test", ""},
		"not for signatures":      {issue(t, ca, "k.a.test", x509.Certificate{KeyUsage: x509.KeyUsageKeyAgreement}), "k.a.test", "key usage"},
		"for clients":             {issue(t, ca, "k.a.test", x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}), "k.a.test", "key usage"},
		"for Netscape's servers":  {issue(t, ca, "k.a.test", netscape(0x40)), "k.a.test", ""},
		"for Netscape's clients":  {issue(t, ca, "k.a.test", netscape(0x80)), "k.a.test", "key usage"},
		"only a wildcard":         {issue(t, ca, "*", bare), "k", "valid for *"},
		"untrusted":               {issue(t, nil, "k.a.test", bare), "k.a.test", "unknown authority"},
		"expired":                 {issue(t, ca, "k.a.test", x509.Certificate{NotAfter: time.Now().Add(-time.Hour)}), "k.a.test", "expired"},
	} {
		if err := d.verify(c.host, []*x509.Certificate{c.broker.cert, limited.cert}); c.want == "" {
			assert.NoError(t, err, name)
		} else {
			assert.ErrorContains(t, err, c.want, name)
		}
	}
}

func TestClientSendsOnlyItsChainInOrder(t *testing.T) {
	authority := x509.Certificate{IsCA: true}
	root := issue(t, nil, "root", authority)
	middle := issue(t, root, "middle", authority)
	client := issue(t, middle, "client", x509.Certificate{})
	key, err := x509.MarshalPKCS8PrivateKey(client.key)
	require.NoError(t, err)
	pair, _ := pairOf(key, []*x509.Certificate{root.cert, issue(t, nil, "other", authority).cert, client.cert, middle.cert, root.cert})
	require.Equal(t, [][]byte{client.cert.Raw, middle.cert.Raw, root.cert.Raw}, pair.Certificate)
}

func TestTokenEndpointIsVerifiedLikeABroker(t *testing.T) {
	ca := issue(t, nil, "ca", x509.Certificate{IsCA: true})
	fetch := func(host string, provider *issued) error {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"access_token":"t"}`) }))
		server.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{provider.cert.Raw}, PrivateKey: provider.key}}}
		server.StartTLS()
		defer server.Close()
		config, err := Load(map[string]Flag{
			"bootstrap.servers": {Value: "unused:1"},
			"sasl.mechanism":    {Value: mechanismOAuth},
			jaasProperty:        {Value: "OAuthBearerLoginModule required clientId=ann clientSecret=hunter2;"},
			tokenURLProperty:    {Value: strings.Replace(server.URL, "127.0.0.1", host, 1)},
			"https.ca.pem":      {Value: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.cert.Raw}))},
			hostnameProperty:    {Value: "none"}, // only for brokers
		}, func(string) string { return "" })
		require.NoError(t, err)
		return config.FetchCredentials(t.Context())
	}
	var bare x509.Certificate
	require.NoError(t, fetch("localhost", issue(t, ca, "localhost", bare)))
	require.ErrorAs(t, fetch("localhost", issue(t, ca, "other", bare)), new(x509.HostnameError))
	require.ErrorAs(t, fetch("127.0.0.1", issue(t, ca, "localhost", bare)), new(x509.HostnameError))
	require.ErrorAs(t, fetch("localhost", issue(t, nil, "localhost", bare)), new(x509.UnknownAuthorityError))
}
