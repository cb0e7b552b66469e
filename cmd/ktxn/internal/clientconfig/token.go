package clientconfig

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"time"
)

const (
	// assumedLifetime is that of a token which does not say when it expires.
	assumedLifetime = 2 * time.Minute
	commandTimeout  = 30 * time.Second
	maxTokenSize    = 1 << 20
)

// token is an OAuth bearer token.
type token struct {
	value              string
	refreshAt, expires time.Time
}

var tokenSyntax = regexp.MustCompile(`^[\w.~+/=-]+$`)

// parseToken returns the token in text. lifetime is 0 unless the issuer has stated it.
func parseToken(text string, lifetime time.Duration) (token, error) {
	t := token{value: strings.TrimSpace(text)}
	switch {
	case t.value == "":
		return token{}, errors.New("the token is empty")
	case !tokenSyntax.MatchString(t.value):
		return token{}, errors.New(`expected only a token, on one line and without quotes, JSON or "Bearer"`)
	}
	if expires, ok := jwtExpiry(t.value); ok && (lifetime <= 0 || time.Until(expires) < lifetime) {
		lifetime = time.Until(expires)
	} else if lifetime <= 0 {
		lifetime = assumedLifetime
	}
	t.refreshAt, t.expires = time.Now().Add(lifetime/2), time.Now().Add(lifetime)
	return t, nil
}

// jwtExpiry returns the claim exp, if the token is a JWT. Validating it is up to the broker.
func jwtExpiry(value string) (time.Time, bool) {
	parts := strings.Split(value, ".")
	if len(parts) != 3 {
		return time.Time{}, false
	}
	var claims struct {
		Exp float64 `json:"exp"`
	}
	payload, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(parts[1], "="))
	if err != nil || json.Unmarshal(payload, &claims) != nil {
		return time.Time{}, false
	}
	return time.Unix(int64(claims.Exp), 0), claims.Exp > 0
}

// tokenCache shares a token among all connections.
type tokenCache struct {
	fetch   func(context.Context) (token, error)
	current chan token // empty during a call of get, so that the other calls wait for its fetch
}

func newTokenCache(fetch func(context.Context) (token, error)) *tokenCache {
	c := &tokenCache{fetch, make(chan token, 1)}
	c.current <- token{}
	return c
}

func (c *tokenCache) get(ctx context.Context) (string, error) {
	var t token
	select {
	case t = <-c.current:
		defer func() { c.current <- t }()
	case <-ctx.Done():
		return "", ctx.Err()
	}
	if time.Now().Before(t.refreshAt) {
		return t.value, nil
	}
	switch fresh, err := c.fetch(ctx); {
	case err == nil:
		t = fresh
	case time.Now().Before(t.expires): // the source may recover before then
		t.refreshAt = time.Now().Add(time.Until(t.expires) / 2)
	default:
		return "", fmt.Errorf("cannot get an OAuth token: %w", err)
	}
	return t.value, nil
}

// readTokenFile returns the token in the file that the setting names.
func (s setting) readTokenFile(context.Context) (token, error) {
	text, err := s.readText()
	if errors.Is(err, os.ErrNotExist) && !filepath.IsAbs(s.value) { // it may be the token itself
		return token{}, fmt.Errorf("%s: cannot read the file, which does not exist; give the path of a file that contains the token", s.source)
	}
	if err != nil {
		return token{}, err
	}
	t, err := parseToken(text, 0)
	if err != nil {
		return t, fmt.Errorf("%s: %w", s.source, err)
	}
	if info, err := os.Stat(s.value); err == nil && info.Mode().IsRegular() {
		t.refreshAt = time.Time{} // it may be replaced at any time
	} else {
		t.refreshAt = time.Now().Add(math.MaxInt64) // opening a pipe again would block
	}
	return t, nil
}

// runTokenCommand returns the token that the setting's shell command prints. Errors show neither
// the command nor what it has printed, since both may contain secrets.
func (s setting) runTokenCommand(ctx context.Context) (token, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, commandTimeout, fmt.Errorf("it has not finished within %v", commandTimeout))
	defer cancel()
	shell, flag := "/bin/sh", "-c"
	if runtime.GOOS == "windows" {
		shell, flag = "cmd", "/C"
	}
	var stdout tokenBuffer
	cmd := exec.CommandContext(ctx, shell, flag, s.value)
	cmd.Stdout = &stdout
	cmd.WaitDelay = time.Second // a process that it has started may keep stdout open
	if err := cmd.Run(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return token{}, fmt.Errorf("the command of %s has failed: %w; run it in a shell to see its output", s.source, cmp.Or(context.Cause(ctx), err))
	}
	t, err := parseToken(decodeText(stdout), 0)
	if err != nil {
		return t, fmt.Errorf("the output of %s: %w", s.source, err)
	}
	return t, nil
}

// tokenBuffer holds up to maxTokenSize bytes.
type tokenBuffer []byte

func (b *tokenBuffer) Write(p []byte) (int, error) {
	if len(*b)+len(p) > maxTokenSize {
		return 0, errors.New("its output is too long")
	}
	*b = append(*b, p...)
	return len(p), nil
}
