package transport

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// Settings returns options that copy cl's client-level settings to another kgo client:
// addresses, credentials, names, versions, limits and timeouts. It reads values rather than
// reusing cl's options, which could join a group or begin a transaction a second time.
// Hooks, metrics and the kgo.WithContext context are not copied. Both clients share the
// SASL mechanisms, and only cl closes them. It fails if a setting cannot be read.
func Settings(cl *kgo.Client) ([]kgo.Opt, error) {
	r := kgocompat.NewReader(cl)
	opts := []kgo.Opt{
		copyOf(r, kgo.ClientID),
		kgo.SoftwareNameAndVersion(readSoftware(r)),
		kgo.SeedBrokers(kgocompat.Read[[]string](r, kgo.SeedBrokers)...),
		kgo.Dialer(kgocompat.ReadDialer(r)),
		kgo.SASL(shareMechanisms(kgocompat.Read[[]sasl.Mechanism](r, kgo.SASL))...),
		copyOf(r, kgo.MaxVersions),
		copyOf(r, kgo.MinVersions),

		copyOf(r, kgo.RequestTimeoutOverhead),
		copyOf(r, kgo.ConnIdleTimeout),
		copyOf(r, kgo.RetryBackoffFn),
		kgo.RequestRetries(int(kgocompat.Read[int64](r, kgo.RequestRetries))),
		copyOf(r, kgo.RetryTimeoutFn),
		copyOf(r, kgo.ConcurrentTransactionsBackoff),
		copyOf(r, kgo.MetadataMaxAge),
		copyOf(r, kgo.MetadataMinAge),
		copyOf(r, kgo.ConsiderMissingTopicDeletedAfter),
		copyOf(r, kgo.BrokerMaxWriteBytes),
		copyOf(r, kgo.BrokerMaxReadBytes),
		copyOf(r, kgo.MaxDecompressBatchBytes),
		copyOf(r, kgo.OnRebootstrapRequired),
		kgo.WithPools(kgocompat.Read[[]kgo.Pool](r, kgo.WithPools)...),
	}
	if log := kgocompat.Read[kgo.Logger](r, kgo.WithLogger); log != nil {
		opts = append(opts, kgo.WithLogger(log))
	}
	if kgocompat.Read[bool](r, kgo.AllowAutoTopicCreation) {
		opts = append(opts, kgo.AllowAutoTopicCreation())
	}
	if kgocompat.Read[bool](r, kgo.AlwaysRetryEOF) {
		opts = append(opts, kgo.AlwaysRetryEOF())
	}
	if err := r.Err(); err != nil {
		return nil, err
	}
	return opts, nil
}

// copyOf calls an option's function with the value that r has for it.
func copyOf[T any](r *kgocompat.Reader, option func(T) kgo.Opt) kgo.Opt {
	return option(kgocompat.Read[T](r, option))
}

func readSoftware(r *kgocompat.Reader) (name, version string) {
	name = kgocompat.ReadAt[string](r, kgo.SoftwareNameAndVersion, 0)
	version = kgocompat.ReadAt[string](r, kgo.SoftwareNameAndVersion, 1)
	return name, version
}

// Settings returns the options that copy c's settings to another kgo client. The caller may append to them.
func (c *Client) Settings() []kgo.Opt { return slices.Clip(c.settings) }

// Values holds the values of kgo options that are needed after New, which could still return an error for them.
// Each exported field is named after its option.
type Values struct {
	AllowAutoTopicCreation  bool
	BrokerMaxWriteBytes     int32
	MaxDecompressBatchBytes int
	MetadataMaxAge          time.Duration
	RetryBackoffFn          func(failures int) time.Duration
	RetryTimeoutFn          func(key int16) time.Duration

	ctx             context.Context // nil without kgo.WithContext
	dial            wire.Dialer
	seeds           []string
	softwareName    string
	softwareVersion string
}

// Values returns the values of c's options. The caller must not change them.
func (c *Client) Values() *Values { return &c.values }

func readValues(r *kgocompat.Reader) Values {
	v := Values{
		AllowAutoTopicCreation:  kgocompat.Read[bool](r, kgo.AllowAutoTopicCreation),
		BrokerMaxWriteBytes:     kgocompat.Read[int32](r, kgo.BrokerMaxWriteBytes),
		MaxDecompressBatchBytes: kgocompat.Read[int](r, kgo.MaxDecompressBatchBytes),
		MetadataMaxAge:          kgocompat.Read[time.Duration](r, kgo.MetadataMaxAge),
		RetryBackoffFn:          kgocompat.Read[func(int) time.Duration](r, kgo.RetryBackoffFn),
		RetryTimeoutFn:          kgocompat.Read[func(int16) time.Duration](r, kgo.RetryTimeoutFn),
		ctx:                     kgocompat.Read[context.Context](r, kgo.WithContext),
		dial:                    kgocompat.ReadDialer(r),
		seeds:                   kgocompat.Read[[]string](r, kgo.SeedBrokers),
	}
	v.softwareName, v.softwareVersion = readSoftware(r)
	return v
}

// sharedMechanism hides the Close of a mechanism that several kgo clients use. Otherwise the
// first of them to close would close it for all.
type sharedMechanism struct{ sasl.Mechanism }

func shareMechanisms(ms []sasl.Mechanism) []sasl.Mechanism {
	shared := make([]sasl.Mechanism, len(ms))
	for i, m := range ms {
		shared[i] = sharedMechanism{m}
	}
	return shared
}

// capsOf returns the user's version caps and those of the lanes, nil if there are none. r reads a
// client that was created with opts.
//
// The default of kgo.MaxVersions does not count as the user's: it would rule out InitProducerId
// v6 and v7. The lanes have the user's caps, or that default with those versions. Both get the
// keys of the drafts.
func capsOf(r *kgocompat.Reader, opts []kgo.Opt, drafts map[string]int16) (user, lanes *kversion.Versions) {
	base := kgocompat.Read[*kversion.Versions](r, kgo.MaxVersions)
	if base == nil {
		return nil, nil
	}
	lanes = new(kversion.Versions)
	base.EachMaxKeyVersion(lanes.SetMaxKeyVersion)
	// kversion.Stable costs half as much as a whole kgo client.
	if kgocompat.MayContain(opts, "kgo.MaxVersions") && !base.Equal(kversion.Stable()) {
		user = base
	} else {
		lanes.SetMaxKeyVersion(keyInitProducerID, wire.MaxInitProducerIDVersion)
	}
	for _, key := range drafts {
		lanes.SetMaxKeyVersion(key, draftMaxVersion)
	}
	return user, lanes
}

// draftMaxVersion is effectively no cap: each request type limits its own version.
const draftMaxVersion = 99

// backoffOf returns the user's backoff, with a short first delay and a cap of one second,
// because requests are retried until the context is done rather than a fixed number of
// times.
func backoffOf(fn func(int) time.Duration) func(streak int) time.Duration {
	return func(streak int) time.Duration {
		d := maxBackoff
		if fn != nil {
			d = min(max(fn(streak), 0), maxBackoff)
		}
		if streak <= 1 {
			d = min(d, firstBackoff)
		}
		return d
	}
}

const (
	firstBackoff = 50 * time.Millisecond
	maxBackoff   = time.Second
)
