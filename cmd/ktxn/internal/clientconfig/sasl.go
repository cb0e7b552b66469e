package clientconfig

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

const (
	mechanismPlain    = "PLAIN"
	mechanismSCRAM256 = "SCRAM-SHA-256"
	mechanismSCRAM512 = "SCRAM-SHA-512"
	mechanismOAuth    = "OAUTHBEARER"
	mechanismIAM      = "AWS_MSK_IAM"
	mechanismKerberos = "GSSAPI"
)

// Mechanisms are the supported values of sasl.mechanism.
var Mechanisms = []string{mechanismPlain, mechanismSCRAM256, mechanismSCRAM512, mechanismOAuth, mechanismIAM}

var otherListenerAdvice = "use a listener that accepts " + strings.Join(Mechanisms, ", ") + " or a client certificate"

// authentication is how the client signs in with SASL.
type authentication struct {
	mechanism sasl.Mechanism
	user      string                      // empty if unknown
	fetch     func(context.Context) error // nil if the settings contain the credentials
	advice    string                      // for when a broker rejects them
}

func (s *settings) authentication(seeds []string) (none authentication, err error) {
	given := s.get("sasl.mechanism", "sasl.mechanisms")
	name := strings.ToUpper(given.value)
	switch {
	case name == mechanismKerberos:
		return none, kerberosError(given)
	case given.isSet() && !slices.Contains(Mechanisms, name):
		return none, fmt.Errorf("%s is %s, which is not supported; %s", given.source, Quote(given.value), otherListenerAdvice)
	}
	isTokenBased := name == mechanismOAuth || name == mechanismIAM
	if isTokenBased || !s.passwordOverridesLogin() {
		s.login, err = s.readLogin(name)
		if err != nil {
			return none, err
		}
	}
	switch served := moduleMechanisms[s.login.class]; {
	case slices.Contains(served, mechanismKerberos) && !isTokenBased:
		return none, kerberosError(s.login.from)
	case s.login.class != "" && served == nil:
		return none, fmt.Errorf("%s: %s is not supported; %s", s.login.from.source, s.login.class, otherListenerAdvice)
	}
	name = cmp.Or(name, s.impliedMechanism())
	switch {
	case name == mechanismIAM, name == mechanismOAuth && s.hasIAMTokenHandler():
		return s.iamAuthentication(seeds)
	case name == mechanismOAuth:
		return s.oauthAuthentication()
	}
	return s.passwordAuthentication(name)
}

// passwordOverridesLogin reports whether the login module can stay unread. It may refer to files
// that exist only where the application runs.
func (s *settings) passwordOverridesLogin() bool {
	user, password := s.peek("sasl.username"), s.peek("sasl.password")
	return min(user.origin, password.origin) >= s.loginSource().origin
}

// impliedMechanism returns the only mechanism that fits the other settings, or "".
func (s *settings) impliedMechanism() string {
	switch served := moduleMechanisms[s.login.class]; {
	case len(served) == 1:
		return served[0]
	case strings.Contains(s.peek(jaasProperty).value, "PlainLoginModule"): // it was not read
		return mechanismPlain
	case s.peek(tokenProperties...).isSet():
		return mechanismOAuth
	}
	return ""
}

func kerberosError(evidence setting) error {
	return fmt.Errorf("%s selects Kerberos (GSSAPI), which is not supported; %s", evidence.source, otherListenerAdvice)
}

func (s *settings) passwordAuthentication(mechanism string) (authentication, error) {
	auth := scram.Auth{
		User:    s.get("sasl.username").or(s.login.take("username")).value,
		Pass:    s.get("sasl.password").or(s.login.take("password")).value,
		IsToken: strings.EqualFold(s.login.take("tokenauth").value, "true"),
	}
	a := authentication{advice: "check the user, the password and the SASL mechanism"}
	if s.login.from.origin == fromLoginFile {
		s.notef("%s was used", s.login.from.source)
	}
	if !auth.IsToken { // a token's ID is not its owner's name
		a.user = auth.User
	}
	kerberos := s.peek("sasl.kerberos.service.name", "sasl.kerberos.principal", "sasl.kerberos.keytab", "sasl.kerberos.kinit.cmd")
	switch {
	case auth.User == "" && mechanism == "" && kerberos.isSet():
		return a, kerberosError(kerberos)
	case auth.User == "" && mechanism == "":
		return a, errors.New("SASL needs a user and a mechanism, since Java's default, Kerberos (GSSAPI), is not supported; set --sasl-username and --sasl-mechanism")
	case auth.User == "":
		return a, errors.New("SASL needs a user; set --sasl-username, or username in sasl.jaas.config or in the login file of KAFKA_OPTS")
	case auth.Pass == "":
		return a, errors.New("SASL needs a password; set KTXN_SASL_PASSWORD, or password in sasl.jaas.config")
	case mechanism == mechanismPlain:
		a.mechanism = plain.Auth{User: auth.User, Pass: auth.Pass}.AsMechanism()
	case mechanism == mechanismSCRAM256:
		a.mechanism = auth.AsSha256Mechanism()
	case mechanism == mechanismSCRAM512:
		a.mechanism = auth.AsSha512Mechanism()
	default:
		return a, fmt.Errorf("SASL needs a mechanism; set --sasl-mechanism or sasl.mechanism to one of %s", strings.Join(Mechanisms, ", "))
	}
	return a, nil
}
