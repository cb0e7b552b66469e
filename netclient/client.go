package netclient

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// Client holds the connections of sessions, producers and share consumers. It
// is safe for concurrent use, and thousands of sessions can share one.
type Client struct {
	backDoor

	t *transport.Client
}

// New creates a client from kgo's client-level options and the options of this
// package. It does no I/O: connections are opened on first use.
//
// New rejects a kgo.ProducerOpt, kgo.ConsumerOpt or kgo.GroupOpt with an error
// that names the option and where it belongs. It also rejects invalid values
// and anything kgo.NewClient rejects. As in kgo, kgo.SeedBrokers defaults to
// 127.0.0.1:9092.
//
// Seeds may be written as in bootstrap.servers: "a:9092,b:9092", or
// "PLAINTEXT://a:9092", each with its port. (Your own kgo clients need plain
// addresses.) Only options configure security, and New never falls back to
// plaintext. So it rejects SSL:// and SASL_SSL:// without TLS, and
// SASL_PLAINTEXT:// and SASL_SSL:// without kgo.SASL. With a kgo.Dialer and a
// seed that needs TLS, a dial fails unless the connection has the
// ConnectionState method of a *tls.Conn.
//
// kgo.RequestRetries and kgo.RetryTimeout do not limit sessions and producers:
// only the caller's context limits each call. They apply to your own requests
// through [Client.KgoClient].
func New(opts ...kgo.Opt) (*Client, error) { return build("netclient.New", nil, opts) }

// FromClient creates a client with the settings of cl: seeds, dialer, TLS,
// SASL, client ID, software name, logger, limits, timeouts and version caps. It
// does not copy hooks, metrics, group, topics or the transactional ID. You
// still own cl, and may close it before or after the new client.
//
// opts are as for New and override the settings of cl, except that kgo.SASL and
// kgo.WithHooks add to them.
func FromClient(cl *kgo.Client, opts ...kgo.Opt) (*Client, error) {
	if cl == nil {
		return nil, errors.New("netclient.FromClient: the client is nil")
	}
	settings, err := transport.Settings(cl)
	if err != nil {
		return nil, fmt.Errorf("netclient.FromClient: %w", err)
	}
	return build("netclient.FromClient", settings, opts)
}

// build implements New and FromClient. who names the caller in errors. base holds the settings copied from
// another client, which opts override.
func build(who string, base, opts []kgo.Opt) (*Client, error) {
	cfg := config{drafts: make(map[string]wire.Proof)}
	var errs []error
	for i, o := range opts {
		if err := cfg.add(who, o); err != nil {
			errs = append(errs, fmt.Errorf("option %d: %w", i+1, err))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	kgoOpts, err := withPlainSeeds(append(base, cfg.kgo...))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", who, err)
	}
	t, err := transport.New(transport.Options{
		Kgo:                 kgoOpts,
		Hooks:               cfg.hooks,
		CoordinatorLanes:    cfg.coordinatorLanes,
		ProduceLanes:        cfg.produceLanes,
		Repair:              cfg.repair,
		Drafts:              cfg.drafts,
		OnRetry:             onRetry,
		OnCoordinatorChange: onCoordinatorChange,
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", who, err)
	}
	warnAboutUnusedHooks(t.Logger(), cfg.hooks)
	return &Client{t: t}, nil
}

// Ping returns nil if any broker responds. It tries each known broker and seed
// at most once. On failure it returns the last broker's error, or an error
// wrapping ctx's.
func (c *Client) Ping(ctx context.Context) error { return c.t.Ping(ctx) }

// Supports reports whether the cluster supports k. Every broker must advertise
// it through finalized features and request versions, and the version caps must
// allow it. Each call queries every broker. An error means that support is
// unknown: a broker did not respond after several attempts, ctx is done, or k
// is not one of this package's constants.
func (c *Client) Supports(ctx context.Context, k Capability) (bool, error) {
	return c.t.Supports(ctx, string(k))
}

// TransactionVersion returns the cluster's finalized transaction.version. It
// returns 0 if there is none, or if the version caps exclude transaction
// version 2 (KIP-890). It retries until a broker responds or ctx is done. The
// result may be cached for up to 30 s.
func (c *Client) TransactionVersion(ctx context.Context) (int16, error) {
	return c.t.TransactionVersion(ctx, "", false)
}

// KgoClient returns the kgo client used for lookups. You can use it with kadm
// or for your own requests. Do not close it: c owns it.
func (c *Client) KgoClient() *kgo.Client { return c.t.LookupClient() }

// Close closes all connections and waits for their goroutines to exit. It is
// idempotent and takes at most 2 s, even if brokers are unresponsive. Sessions
// still using the client see a lost connection: a request whose response is
// lost may have been applied. Later calls fail with an error that wraps
// kgo.ErrClientClosed.
func (c *Client) Close() { c.t.Close() }
