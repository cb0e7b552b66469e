package clientconfig

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
)

// Advice says what to do about the error of a connection that a broker has accepted.
func (c *Config) Advice(err error) string {
	op, _ := errors.AsType[*net.OpError](err)
	mismatch, isMismatch := errors.AsType[x509.HostnameError](err)
	switch {
	case errors.Is(err, kerr.SaslAuthenticationFailed):
		return c.auth.advice
	case errors.Is(err, kerr.UnsupportedSaslMechanism):
		return "set --sasl-mechanism to one that the listener has enabled"
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return "set --tls-ca or ssl.truststore.location to the certificate of the brokers' authority"
	case isMismatch && len(mismatch.Certificate.DNSNames) == 0 && net.ParseIP(mismatch.Host) != nil:
		return fmt.Sprintf("the certificate's common name, %q, can match only a host name; use one, or set %s to none", mismatch.Certificate.Subject.CommonName, hostnameProperty)
	case isMismatch:
		return "use a host name that is in the certificate, or set " + hostnameProperty + " to none"
	case errors.As(err, new(x509.CertificateInvalidError)):
		return "check the broker's certificate and this machine's clock"
	case strings.Contains(err.Error(), "tls alert record"): // kgo has no type for it
		return "the listener uses TLS: set --security-protocol to SSL or SASL_SSL"
	case op != nil && op.Op == "remote error": // a TLS alert
		return "the broker may require a client certificate that it trusts: check --tls-cert or ssl.keystore.location"
	case c.protocol.hasTLS():
		return fmt.Sprintf("check that the listener's security protocol is %s, or set --security-protocol; it may also require a client certificate", c.protocol)
	}
	return fmt.Sprintf("check that the listener's security protocol is %s, or set --security-protocol", c.protocol)
}

// Protocol returns the security protocol.
func (c *Config) Protocol() string { return string(c.protocol) }

// WithCaveats adds to the error of a connection what was ignored or assumed in the settings.
func (c *Config) WithCaveats(err error) error { return withCaveats(err, c.caveats) }

func withCaveats(err error, caveats []string) error {
	if len(caveats) == 0 {
		return err
	}
	return fmt.Errorf("%w. Note: %s", err, strings.Join(caveats, ". Note: "))
}

func (s *settings) notef(format string, args ...any) {
	s.caveats = append(s.caveats, fmt.Sprintf(format, args...))
}

var (
	// securityProperty also matches names with a prefix or a typo, such as consumer.ssl.key.pasword.
	securityProperty = regexp.MustCompile(`(?i)^([a-z]+[._])*(ssl|tls|sasl|security|https|oauth)[._][\w.-]+$`)

	// implementedClasses are the Java classes whose work this package does.
	implementedClasses = []string{
		"OAuthBearerLoginCallbackHandler", "JaasClientOauthLoginCallbackHandler", "IAMClientCallbackHandler", "IAMOAuthBearerLoginCallbackHandler",
		"DefaultJwtRetriever", "ClientCredentialsJwtRetriever", "FileJwtRetriever", "JwtBearerJwtRetriever",
	}
	// detectedValues are the values of store types and sasl.oauthbearer.method that need not be stated.
	detectedValues = []string{"JKS", "PKCS12", "PEM", "OIDC"}
)

// noteIgnored notes the security settings that nothing has used.
func (s *settings) noteIgnored() {
	const verification = "enable.ssl.certificate.verification"
	if v := s.peek(verification); v.isSet() && !strings.EqualFold(v.value, "true") {
		s.notef("%s is ignored: certificates are always verified", v.source)
	}
	s.used[verification] = true
	s.noteIgnoredIn(s.path, s.file, func(name string) bool { return !s.used[name] && securityProperty.MatchString(name) })
	s.noteIgnoredIn(s.login.from.source, s.login.options, func(string) bool { return true })
	s.noteIgnoredIn("KAFKA_OPTS", s.systemProperties(), func(name string) bool {
		return securityProperty.MatchString(name) && (name != loginFileProperty || s.login.from.origin != fromLoginFile)
	})
}

func (s *settings) noteIgnoredIn(source string, values map[string]string, isIgnored func(name string) bool) {
	var names []string
	for name, value := range values {
		isHonored := slices.Contains(implementedClasses, simpleName(value)) || slices.Contains(detectedValues, strings.ToUpper(value))
		if value != "" && !isHonored && isIgnored(name) {
			names = append(names, name)
		}
	}
	if len(names) > 0 {
		slices.Sort(names)
		s.notef("ignored in %s: %s", source, strings.Join(names, ", "))
	}
}
