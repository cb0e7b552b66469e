package clientconfig

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
)

const hostnameProperty = "ssl.endpoint.identification.algorithm"

// The alternatives for each part of the TLS configuration, with librdkafka's names.
var (
	trustProperties = []string{"ssl.truststore.location", "ssl.truststore.certificates", "ssl.ca.location", "ssl.ca.pem"}
	certProperties  = []string{"ssl.keystore.location", "ssl.keystore.certificate.chain", "ssl.certificate.location", "ssl.certificate.pem"}
	keyProperties   = []string{"ssl.key.location", "ssl.keystore.key", "ssl.key.pem"}
)

// dialTimeout is franz-go's default.
const dialTimeout = 10 * time.Second

// tlsDialer verifies servers as Java does. crypto/tls can neither skip the host name alone nor match
// a common name, and does not tell VerifyConnection which IP address was dialed.
type tlsDialer struct {
	roots          *x509.CertPool // nil for the system's
	certificates   []tls.Certificate
	acceptsAnyHost bool
}

func (s *settings) tlsDialer() (_ *tlsDialer, err error) {
	d := new(tlsDialer)
	if trust := s.get(trustProperties...); trust.isSet() {
		d.roots, err = readRoots(trust, s.storePassword("ssl.truststore.password"))
		if err != nil {
			return nil, err
		}
	}
	if cert, key := s.get(certProperties...), s.get(keyProperties...); cert.isSet() || key.isSet() {
		d.certificates, err = s.clientCertificates(cert, key)
		if err != nil {
			return nil, err
		}
	}
	switch algorithm := s.get(hostnameProperty); strings.ToLower(algorithm.value) {
	case "", "https":
	case "none":
		d.acceptsAnyHost = true
	default:
		return nil, fmt.Errorf("%s is %s; it must be https, or empty or none to accept any host name", algorithm.source, Quote(algorithm.value))
	}
	return d, nil
}

func (d *tlsDialer) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: dialTimeout}, Config: d.config(host)}
	return dialer.DialContext(ctx, network, addr)
}

// config is for connections to host, and to a proxy on the way there.
func (d *tlsDialer) config(host string) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		Certificates:       d.certificates,
		InsecureSkipVerify: true, //nolint:gosec // VerifyConnection replaces it
		VerifyConnection: func(state tls.ConnectionState) error {
			// ServerName is the name that was dialed, or empty for an IP address.
			if err := d.verify(cmp.Or(state.ServerName, host), state.PeerCertificates); err != nil {
				return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
			}
			return nil
		},
	}
}

var (
	oidSubjectAltName   = asn1.ObjectIdentifier{2, 5, 29, 17}
	oidNetscapeCertType = asn1.ObjectIdentifier{2, 16, 840, 1, 113730, 1, 1}
)

func (d *tlsDialer) verify(host string, chain []*x509.Certificate) error {
	leaf := *chain[0]
	usesCommonName := !d.acceptsAnyHost && len(leaf.DNSNames) == 0 && leaf.Subject.CommonName != "" && net.ParseIP(host) == nil
	if usesCommonName {
		leaf.DNSNames = []string{leaf.Subject.CommonName}
		// Without this extension, Verify would not apply an authority's name constraints.
		leaf.Extensions = append(slices.Clip(leaf.Extensions), pkix.Extension{Id: oidSubjectAltName})
	}
	verified, err := leaf.Verify(x509.VerifyOptions{Roots: d.roots, Intermediates: certPoolOf(chain[1:])})
	if err != nil || d.acceptsAnyHost {
		return err
	}
	if isPinned := len(verified[0]) == 1; usesCommonName && !isPinned && !isForServers(&leaf) {
		return x509.CertificateInvalidError{Cert: chain[0], Reason: x509.IncompatibleUsage}
	}
	return leaf.VerifyHostname(host)
}

// isForServers checks the two restrictions that Java honors and Verify does not. Otherwise a certificate
// for a client or for encryption would pass for that of the host in its common name.
func isForServers(cert *x509.Certificate) bool {
	const serverBit = 1
	for _, extension := range cert.Extensions {
		if extension.Id.Equal(oidNetscapeCertType) {
			var types asn1.BitString
			if _, err := asn1.Unmarshal(extension.Value, &types); err != nil || types.At(serverBit) == 0 {
				return false
			}
		}
	}
	return cert.KeyUsage == 0 || cert.KeyUsage&x509.KeyUsageDigitalSignature != 0
}

func certPoolOf(certs []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range certs {
		pool.AddCert(c)
	}
	return pool
}

// clientCertificates returns a certificate for each key. crypto/tls sends one whose authority the broker names.
func (s *settings) clientCertificates(cert, key setting) (pairs []tls.Certificate, _ error) {
	if !cert.isSet() {
		return nil, fmt.Errorf("%s needs a certificate; set --tls-cert or ssl.keystore.certificate.chain", key.source)
	}
	password, keyPassword := s.storePassword("ssl.keystore.password"), s.storePassword("ssl.key.password")
	keyPassword.value = cmp.Or(keyPassword.value, password.value)
	store, err := readStore(cert, password)
	if err != nil {
		return nil, err
	}
	if key.isSet() && (len(store.keys) == 0 || key.origin >= cert.origin) {
		separate, err := readStore(key, password)
		if err != nil {
			return nil, err
		}
		store.keys = separate.keys
	} else {
		key = cert
	}
	if len(store.keys) == 0 {
		return nil, fmt.Errorf("%s has no private key; set --tls-key or ssl.keystore.key to one", key.source)
	}
	for _, unlock := range store.keys {
		der, err := unlock(keyPassword)
		if err != nil {
			return nil, fmt.Errorf("the private key of %s: %w", key.source, err)
		}
		if pair, ok := pairOf(der, slices.Concat(store.certs, store.issuers)); ok {
			pairs = append(pairs, pair)
		}
	}
	if len(pairs) == 0 {
		return nil, fmt.Errorf("the private key of %s is damaged, or belongs to no certificate of %s; give the key and certificate that were issued together", key.source, cert.source)
	}
	return pairs, nil
}

// pairOf finds a key's certificate and its issuers. A key store may list them in any order, and among
// more authorities than the ten that a broker accepts in a chain.
func pairOf(key []byte, certs []*x509.Certificate) (tls.Certificate, bool) {
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})
	for _, leaf := range certs {
		pair, err := tls.X509KeyPair(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: leaf.Raw}), keyPEM)
		if err != nil {
			continue
		}
		chain := []*x509.Certificate{leaf}
		for i := 0; i < len(chain); i++ {
			for _, c := range certs {
				if strings.EqualFold(c.Subject.String(), chain[i].Issuer.String()) && !slices.ContainsFunc(chain, c.Equal) {
					chain, pair.Certificate = append(chain, c), append(pair.Certificate, c.Raw)
				}
			}
		}
		return pair, true
	}
	return tls.Certificate{}, false
}
