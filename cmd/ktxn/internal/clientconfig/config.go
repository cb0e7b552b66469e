// Package clientconfig turns flags, variables and the properties file of a Java or librdkafka client
// into options for franz-go. docs/reference/connecting.md lists the properties.
//
// A property is validated only when it is used, because real files have leftovers that Java ignores too.
// No error contains a secret: errors name where a value came from, and show it only through [Quote].
package clientconfig

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Flag is a command-line flag that sets a property. Value is empty unless the flag was given.
type Flag struct{ Name, Value string }

// Config is where a cluster is, and how to talk to it.
type Config struct {
	Seeds []string
	Opts  []kgo.Opt // all but the seeds

	protocol protocol
	auth     authentication
	caveats  []string
}

// Load reads the settings and the files that they name. It fetches no credentials, and runs no command.
// The keys of flags are properties.
func Load(flags map[string]Flag, getenv func(string) string) (*Config, error) {
	s, err := loadSettings(flags, getenv)
	if err != nil {
		return nil, err
	}
	c, err := s.config()
	if err != nil {
		return nil, withCaveats(err, s.caveats)
	}
	return c, nil
}

func (s *settings) config() (_ *Config, err error) {
	clientID := cmp.Or(s.get("client.id").value, "ktxn")
	s.providerErr = nil // the ID is only a label, and may name a variable of the application's pod
	defer func() { err = cmp.Or(s.providerErr, err) }()

	seeds, prefix, err := parseBrokers(s.get("bootstrap.servers", kcatBrokers))
	if err != nil {
		return nil, err
	}
	c := &Config{Seeds: seeds, Opts: []kgo.Opt{kgo.ClientID(clientID)}}
	c.protocol, err = s.protocol(prefix)
	if err != nil {
		return nil, err
	}
	if c.protocol.hasSASL() {
		c.auth, err = s.authentication(seeds)
		if err != nil {
			return nil, err
		}
		c.Opts = append(c.Opts, kgo.SASL(c.auth.mechanism))
	}
	if c.protocol.hasTLS() {
		dialer, err := s.tlsDialer()
		if err != nil {
			return nil, err
		}
		c.Opts = append(c.Opts, kgo.Dialer(dialer.dial))
	}
	s.noteIgnored()
	c.caveats = s.caveats
	return c, nil
}

// User returns the name that the brokers know the client by, or "" if the settings do not tell.
func (c *Config) User() string { return c.auth.user }

// IsSecured reports whether the connection uses TLS or SASL.
func (c *Config) IsSecured() bool { return c.protocol.hasTLS() || c.protocol.hasSASL() }

// FetchCredentials gets a token or AWS credentials, unless none are needed or they are cached.
// A new connection does so too, but there a slow identity provider looks like a silent broker.
func (c *Config) FetchCredentials(ctx context.Context) error {
	if c.auth.fetch == nil {
		return nil
	}
	return c.auth.fetch(ctx)
}
