package clientconfig

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

const (
	endpointTimeout  = 8 * time.Second
	endpointAttempts = 3
	endpointBackoff  = 200 * time.Millisecond
)

// tokenEndpoint requests tokens with a client's secret (RFC 6749, section 4.4) or an assertion (RFC 7523).
// golang.org/x/oauth2 would add a Google Cloud module to the module graph of the library's users.
type tokenEndpoint struct {
	url               *url.URL
	client            *http.Client
	id, secret, scope string
	assertionFile     setting // replaces the secret
	isJWTBearer       bool    // the assertion is the grant, rather than the client's credential
}

// tokenEndpoint reads each value under its names in KIP-1139, librdkafka, KIP-768 and Strimzi.
func (s *settings) tokenEndpoint(from setting) (*tokenEndpoint, error) {
	const prefix = "sasl.oauthbearer."
	u, err := url.Parse(from.value)
	if err != nil || u.Host == "" || u.Scheme != "https" && u.Scheme != "http" {
		return nil, fmt.Errorf("%s is %s; it must be an https, http or file URL", from.source, Quote(from.value))
	}
	e := &tokenEndpoint{
		url:           u,
		id:            s.get(prefix+"client.credentials.client.id", prefix+"client.id").or(s.login.take("clientId", "oauth.client.id")).value,
		secret:        s.get(prefix+"client.credentials.client.secret", prefix+"client.secret").or(s.login.take("clientSecret", "oauth.client.secret")).value,
		scope:         s.get(prefix + "scope").or(s.login.take("scope", "oauth.scope")).value,
		assertionFile: s.get(prefix + "assertion.file"),
		isJWTBearer:   s.get(prefix+"grant.type").value == jwtBearerGrant || simpleName(s.peek(retrieverProperty).value) == "JwtBearerJwtRetriever",
	}
	switch {
	case e.assertionFile.isSet():
	case e.isJWTBearer, e.secret == "" && s.peek(prefix+"assertion.private.key.file", prefix+"assertion.private.key.pem").isSet():
		return nil, fmt.Errorf("signing an OAuth assertion is not supported; set %sassertion.file to a signed one, or %s", prefix, ownTokenAdvice)
	case e.id == "", e.secret == "":
		return nil, fmt.Errorf("%s needs a client ID and secret; set %s and %s, or clientId and clientSecret in %s",
			from.source, variableOf(prefix+"client.id"), variableOf(prefix+"client.secret"), jaasProperty)
	case strings.EqualFold(s.get(prefix+"header.urlencode").value, "true"):
		e.id, e.secret = url.QueryEscape(e.id), url.QueryEscape(e.secret)
	}
	trust := s.get("https.ca.location", "https.ca.pem").or(s.login.take("ssl.truststore.location", "ssl.truststore.certificates", "oauth.ssl.truststore.location"))
	password := s.login.take("ssl.truststore.password", "oauth.ssl.truststore.password")
	roots, err := readRoots(trust, storePassword{password.value, "ssl.truststore.password in the login module"})
	if err != nil {
		return nil, err
	}
	e.client = &http.Client{
		Transport: &http.Transport{
			Proxy:             http.ProxyFromEnvironment,
			TLSClientConfig:   (&tlsDialer{roots: roots}).config(u.Hostname()),
			DisableKeepAlives: true,
		},
		// A redirect would take the credentials to an address that the user has not named.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return e, nil
}

const jwtBearerGrant = "urn:ietf:params:oauth:grant-type:jwt-bearer" //nolint:gosec // not a credential

func (e *tokenEndpoint) form(ctx context.Context) (url.Values, error) {
	form := url.Values{"grant_type": {"client_credentials"}}
	if e.scope != "" {
		form.Set("scope", e.scope)
	}
	if !e.assertionFile.isSet() {
		return form, nil
	}
	assertion, err := e.assertionFile.readTokenFile(ctx)
	if err != nil {
		return nil, err
	}
	if e.isJWTBearer {
		form.Set("grant_type", jwtBearerGrant)
		form.Set("assertion", assertion.value)
		return form, nil
	}
	form.Set("client_assertion_type", "urn:ietf:params:oauth:client-assertion-type:jwt-bearer")
	form.Set("client_assertion", assertion.value)
	if e.id != "" {
		form.Set("client_id", e.id)
	}
	return form, nil
}

func (e *tokenEndpoint) fetch(ctx context.Context) (token, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, endpointTimeout, fmt.Errorf("no response within %v", endpointTimeout))
	defer cancel()
	form, err := e.form(ctx)
	if err != nil {
		return token{}, err
	}
	for attempt := 1; ; attempt++ {
		t, isTransient, err := e.post(ctx, form)
		if err == nil {
			return t, nil
		}
		if !isTransient || attempt == endpointAttempts || !wait.Sleep(ctx, endpointBackoff) {
			return t, fmt.Errorf("the token endpoint at %s: %w", e.url.Host, err)
		}
	}
}

func (e *tokenEndpoint) post(ctx context.Context, form url.Values) (t token, isTransient bool, _ error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, e.url.String(), strings.NewReader(form.Encode()))
	if err != nil {
		return t, false, err
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	req.Header.Set("Accept", "application/json")
	if !e.assertionFile.isSet() {
		req.SetBasicAuth(e.id, e.secret)
	}
	resp, err := e.client.Do(req)
	if err != nil {
		err = errors.Unwrap(err) // without the URL, which may contain a secret
		if errors.As(err, new(x509.UnknownAuthorityError)) {
			return t, false, fmt.Errorf("%w; set https.ca.location to the certificate of its authority", err)
		}
		return t, true, fmt.Errorf("%w; check %s", err, tokenURLProperty)
	}
	defer resp.Body.Close()
	t, err = parseTokenResponse(resp)
	return t, resp.StatusCode >= http.StatusInternalServerError || resp.StatusCode == http.StatusTooManyRequests, err
}

// oauthErrorCode matches the only part of a response that is shown. The rest may repeat the secret.
var oauthErrorCode = regexp.MustCompile(`^(invalid|unauthorized|unsupported|access)_[a-z_]{1,30}$`)

func parseTokenResponse(resp *http.Response) (token, error) {
	var body struct {
		AccessToken string      `json:"access_token"`
		IDToken     string      `json:"id_token"`
		ExpiresIn   json.Number `json:"expires_in"` // some providers quote it
		Error       string      `json:"error"`
	}
	err := json.NewDecoder(io.LimitReader(resp.Body, maxTokenSize)).Decode(&body)
	value := cmp.Or(body.AccessToken, body.IDToken)
	switch {
	case resp.StatusCode >= http.StatusMultipleChoices, body.Error != "":
		reason := cmp.Or(oauthErrorCode.FindString(body.Error), http.StatusText(resp.StatusCode))
		return token{}, fmt.Errorf("HTTP %d (%s); check the URL, and the client's ID, secret and scope", resp.StatusCode, reason)
	case err != nil, value == "":
		return token{}, errors.New("the response is not JSON with an access_token; check " + tokenURLProperty)
	}
	seconds, _ := body.ExpiresIn.Float64() // it is optional
	return parseToken(value, time.Duration(seconds)*time.Second)
}
