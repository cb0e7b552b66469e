package clientconfig

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/sasl/oauth"
)

//nolint:gosec // the names of properties
const (
	tokenURLProperty = "sasl.oauthbearer.token.endpoint.url"
	// These two are ktxn's own. They stand in for Java's callback handlers.
	tokenFileProperty    = "sasl.oauthbearer.token.file"
	tokenCommandProperty = "sasl.oauthbearer.token.command"

	retrieverProperty = "sasl.oauthbearer.jwt.retriever.class"
)

var (
	tokenProperties   = []string{tokenCommandProperty, tokenFileProperty, tokenURLProperty}
	handlerProperties = []string{"sasl.login.callback.handler.class", "sasl.client.callback.handler.class"}

	ownTokenAdvice = "set " + variableOf(tokenCommandProperty) + " to a command that prints a token, or " + variableOf(tokenFileProperty) + " to a file that has one"
)

func (s *settings) oauthAuthentication() (none authentication, _ error) {
	tokens, err := s.tokenSource()
	if err != nil {
		return none, err
	}
	extensions, err := s.oauthExtensions()
	if err != nil {
		return none, err
	}
	return authentication{
		mechanism: oauth.Oauth(func(ctx context.Context) (oauth.Auth, error) {
			value, err := tokens.get(ctx)
			return oauth.Auth{Token: value, Extensions: extensions}, err
		}),
		fetch: func(ctx context.Context) error {
			_, err := tokens.get(ctx)
			return err
		},
		advice: "check that the token has not expired, and has the issuer, audience and scope that the brokers expect",
	}, nil
}

func (s *settings) tokenSource() (*tokenCache, error) {
	from := s.get(tokenProperties...).or(s.login.take("oauth.token.endpoint.uri"))
	switch path := pathOf(from.value); {
	case !from.isSet():
		return nil, s.noTokenError()
	case from.property == tokenCommandProperty:
		return newTokenCache(from.runTokenCommand), nil
	case from.property == tokenFileProperty, path != from.value:
		from.value = path
		return newTokenCache(from.readTokenFile), nil
	}
	endpoint, err := s.tokenEndpoint(from)
	if err != nil {
		return nil, err
	}
	return newTokenCache(endpoint.fetch), nil
}

func (s *settings) noTokenError() error {
	handler := s.peek(retrieverProperty).or(s.peek(handlerProperties...))
	switch class := simpleName(handler.value); {
	case class == "GcpLoginCallbackHandler":
		return fmt.Errorf("%s is Google's %s, which only Java can run; use Google's PLAIN login, with your account's email address as the user and an access token as the password, or %s", handler.source, class, ownTokenAdvice)
	case handler.isSet() && !slices.Contains(implementedClasses, class):
		return fmt.Errorf("%s is %s, which only Java can run; %s", handler.source, Quote(handler.value), ownTokenAdvice)
	}
	return fmt.Errorf("%s needs a token; set %s and the client's credentials, or %s", mechanismOAuth, tokenURLProperty, ownTokenAdvice)
}

// oauthExtensions returns the SASL extensions (KIP-342), by which Confluent Cloud selects a cluster.
func (s *settings) oauthExtensions() (map[string]string, error) {
	extensions := make(map[string]string)
	for option := range s.login.options {
		if name, ok := strings.CutPrefix(option, "extension_"); ok {
			extensions[name] = s.login.take(option).value
		}
	}
	list := s.get("sasl.oauthbearer.extensions")
	for _, pair := range splitList(list.value) {
		name, value, ok := strings.Cut(pair, "=")
		if !ok {
			return nil, fmt.Errorf("%s must read name=value,name=value", list.source)
		}
		extensions[name] = value
	}
	return extensions, nil
}
