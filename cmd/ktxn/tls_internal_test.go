package main

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pavlo-v-chernykh/keystore-go/v4"
	"github.com/stretchr/testify/require"
	"software.sslmate.com/src/go-pkcs12"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

// issuedCert is a certificate with its key.
type issuedCert struct {
	cert            *x509.Certificate
	key             *ecdsa.PrivateKey
	certPEM, keyPEM string
}

// issueCert returns an authority if issuer is nil.
func issueCert(t *testing.T, name string, issuer *issuedCert, ips ...net.IP) *issuedCert {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: issuer == nil, BasicConstraintsValid: true, IPAddresses: ips,
	}
	if issuer == nil {
		issuer = &issuedCert{cert: template, key: key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer.cert, &key.PublicKey, issuer.key)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	return &issuedCert{cert, key, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})), string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))}
}

// mutualTLSCluster requires a client certificate of ca, and returns a function that runs list with properties.
func mutualTLSCluster(t *testing.T, ca *issuedCert, ips ...net.IP) func(code int, properties string, args ...string) string {
	t.Helper()
	broker := issueCert(t, "broker", ca, ips...)
	authorities := x509.NewCertPool()
	authorities.AddCert(ca.cert)
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.TLS(&tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{broker.cert.Raw}, PrivateKey: broker.key}},
		ClientAuth:   tls.RequireAndVerifyClientCert, ClientCAs: authorities,
	}))
	return func(code int, properties string, args ...string) string {
		t.Helper()
		in := invocation{seeds: c.ListenAddrs(), env: map[string]string{"KTXN_COMMAND_CONFIG": savedAs(t, "client.properties", properties)}}
		stderr := in.expect(t, code, append(args, "list")...).stderr
		require.NotContains(t, stderr, "hunter")
		return stderr
	}
}

func storeProperties(kind, path, password string) string {
	return "ssl." + kind + ".location=" + filepath.ToSlash(path) + "\nssl." + kind + ".password=" + password + "\n"
}

func TestMutualTLSWithEachKindOfStore(t *testing.T) {
	t.Parallel()
	ca := issueCert(t, "ca", nil)
	client, stranger := issueCert(t, "client", ca), issueCert(t, "stranger", nil)
	list := mutualTLSCluster(t, ca, net.IPv4(127, 0, 0, 1))
	caFile, certFile := "--tls-ca="+savedAs(t, "ca.pem", ca.certPEM), "--tls-cert="+savedAs(t, "cert.pem", client.certPEM)
	both := "--tls-cert=" + savedAs(t, "both.pem", ca.certPEM+client.keyPEM+client.certPEM)

	list(exitOK, "", caFile, certFile, "--tls-key="+savedAs(t, "key.pem", client.keyPEM))
	list(exitOK, "ssl.truststore.certificates=replaced\nssl.keystore.key=replaced", caFile, both)
	continued := strings.NewReplacer("\n", " \\\n  ").Replace
	list(exitOK, "security.protocol=SSL\nssl.truststore.certificates="+continued(stranger.certPEM+ca.certPEM)+
		"\nssl.keystore.key="+strings.ReplaceAll(client.keyPEM, "\n", `\n`)+"\nssl.keystore.certificate.chain="+continued(client.certPEM))

	list(exitOK, "ssl.ca.pem="+continued(ca.certPEM)+"\nssl.key.pem="+continued(client.keyPEM)+"\nssl.certificate.pem="+continued(client.certPEM))

	directory := filepath.Dir(savedAs(t, "README", "not a certificate"))
	require.Contains(t, list(exitUsage, "ssl.ca.location="+directory, both), "no certificate")
	require.NoError(t, os.Symlink(savedAs(t, "ca.pem", ca.certPEM), filepath.Join(directory, "1a2b3c4d.0")))
	list(exitOK, "ssl.ca.location="+directory, both)

	cacerts, err := pkcs12.Passwordless.EncodeTrustStore([]*x509.Certificate{stranger.cert, ca.cert}, "")
	require.NoError(t, err)
	list(exitOK, storeProperties("truststore", savedAs(t, "cacerts", cacerts), "changeit"), both)

	trust, err := pkcs12.Modern.EncodeTrustStore([]*x509.Certificate{ca.cert}, "hunter2")
	require.NoError(t, err)
	keys, err := pkcs12.Modern.Encode(client.key, client.cert, []*x509.Certificate{ca.cert}, "hunter2")
	require.NoError(t, err)
	trustFile, keysFile := savedAs(t, "trust.jks", trust), savedAs(t, "keys.jks", keys)
	list(exitOK, "ssl.keystore.type=JKS\n"+storeProperties("truststore", trustFile, "hunter2")+storeProperties("keystore", keysFile, "hunter2"))

	require.Contains(t, list(exitUsage, storeProperties("keystore", keysFile, "hunter3")), "KTXN_SSL_KEYSTORE_PASSWORD")
	require.Contains(t, list(exitUsage, "", "--tls-ca="+savedAs(t, "cut.p12", trust[:100])), "convert it to PEM")
	require.Contains(t, list(exitUsage, "", "--tls-ca="+savedAs(t, "key.pem", client.keyPEM)), "no certificate")
	require.Contains(t, list(exitUsage, "", certFile), "no private key")
	require.Contains(t, list(exitUsage, "", certFile, "--tls-key="+savedAs(t, "key.pem", stranger.keyPEM)), "issued together")
	require.Contains(t, list(exitUsage, "", certFile, "--tls-key="+savedAs(t, "key.pem", strings.ReplaceAll(client.keyPEM, "PRIVATE", "ENCRYPTED PRIVATE"))), "openssl pkey")
	require.Contains(t, list(exitUnreachable, "", caFile), "client certificate")
	require.Contains(t, list(exitUnreachable, "", both, "--tls-ca="+savedAs(t, "ca.pem", stranger.certPEM)), "set --tls-ca")
	require.Regexp(t, "unknown authority.*enable.ssl.certificate.verification in .* is ignored", list(exitUnreachable, "enable.ssl.certificate.verification=false", both))
	require.Contains(t, list(exitUnreachable, ""), "security protocol is PLAINTEXT")
}

func TestEmptyIdentificationAlgorithmSkipsOnlyTheHostName(t *testing.T) {
	const hostnameProperty = "ssl.endpoint.identification.algorithm"
	ca := issueCert(t, "ca", nil)
	client := issueCert(t, "client", ca)
	list := mutualTLSCluster(t, ca)
	cert, trust := "--tls-cert="+savedAs(t, "client.pem", client.certPEM+client.keyPEM), "--tls-ca="+savedAs(t, "ca.pem", ca.certPEM)
	require.Contains(t, list(exitUnreachable, "", cert, trust), hostnameProperty)
	list(exitOK, hostnameProperty+"=", cert, trust)
	require.Contains(t, list(exitUnreachable, hostnameProperty+"=", cert, "--tls-ca="+savedAs(t, "other.pem", issueCert(t, "other", nil).certPEM)), "unknown authority")
}

func TestStoresOfKeytool(t *testing.T) {
	t.Parallel()
	kafkatest.Require(t) // for Java
	ca := issueCert(t, "ca", nil)
	client := issueCert(t, "client", ca)
	list := mutualTLSCluster(t, ca, net.IPv4(127, 0, 0, 1))
	exported, err := pkcs12.Modern.Encode(client.key, client.cert, []*x509.Certificate{ca.cert}, "hunter2")
	require.NoError(t, err)
	dir := t.TempDir()
	keytool := func(store string, args ...string) string {
		store = filepath.Join(dir, store)
		out, err := exec.CommandContext(t.Context(), "keytool", append(args, "-noprompt", "-keystore", store, "-storepass", "hunter2")...).CombinedOutput()
		require.NoError(t, err, string(out))
		return store
	}
	importCA := []string{"-importcert", "-alias", "ca", "-file", savedAs(t, "ca.pem", ca.certPEM)}
	trust := keytool("trust.jks", importCA...)
	keytool("keys.jks", importCA...) // as Kafka's manual has it
	keys := keytool("keys.jks", "-importkeystore", "-srckeystore", savedAs(t, "client.p12", exported), "-srcstorepass", "hunter2")

	list(exitOK, storeProperties("truststore", trust, "hunter2")+storeProperties("keystore", keys, "hunter2"))
	list(exitOK, storeProperties("truststore", keys, "hunter2")+storeProperties("keystore", keys, "hunter2"))
	old := keytool("old.jks", append(importCA, "-storetype", "JKS")...)
	oldKeys := keytool("oldkeys.jks", "-importkeystore", "-srckeystore", savedAs(t, "client.p12", exported), "-srcstorepass", "hunter2", "-deststoretype", "JKS")
	list(exitOK, storeProperties("truststore", old, "")+storeProperties("keystore", oldKeys, "hunter2"))
}

func TestTLSWithAJKSStoreOfSeveralKeys(t *testing.T) {
	t.Parallel()
	ca := issueCert(t, "ca", nil)
	list := mutualTLSCluster(t, ca, net.IPv4(127, 0, 0, 1))
	jks := keystore.New()
	require.NoError(t, jks.SetTrustedCertificateEntry("ca", keystore.TrustedCertificateEntry{Certificate: keystore.Certificate{Type: "X.509", Content: ca.cert.Raw}}))
	for alias, c := range map[string]*issuedCert{"a": issueCert(t, "stranger", nil), "b": issueCert(t, "client", ca)} {
		key, _ := pem.Decode([]byte(c.keyPEM))
		entry := keystore.PrivateKeyEntry{PrivateKey: key.Bytes, CertificateChain: []keystore.Certificate{{Type: "X.509", Content: c.cert.Raw}}}
		require.NoError(t, jks.SetPrivateKeyEntry(alias, entry, []byte("hunter\xfc")))
	}
	var content bytes.Buffer
	require.NoError(t, jks.Store(&content, []byte("hunter2")))
	file := savedAs(t, "store.jks", content.Bytes())
	both := storeProperties("truststore", file, "") + storeProperties("keystore", file, "hunter2")

	list(exitOK, both+"ssl.key.password=hunterü")
	require.Contains(t, list(exitUsage, both), "KTXN_SSL_KEY_PASSWORD")
	require.Contains(t, list(exitUsage, storeProperties("truststore", file, "hunter3")), "KTXN_SSL_TRUSTSTORE_PASSWORD")
	require.Contains(t, list(exitUsage, "", "--tls-ca="+savedAs(t, "cut.jks", content.Bytes()[:content.Len()-1])), "damaged")
}
