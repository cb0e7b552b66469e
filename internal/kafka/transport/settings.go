package transport

import (
	"go/token"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// Settings returns options that copy cl's client-level settings to another kgo client:
// addresses, credentials, names, versions, limits and timeouts. It reads values rather than
// reusing cl's options, which could join a group or begin a transaction a second time.
// Hooks, metrics and the kgo.WithContext context are not copied. Both clients share the
// SASL mechanisms, and only cl closes them.
func Settings(cl *kgo.Client) []kgo.Opt {
	var opts []kgo.Opt
	read(cl, &opts, kgo.ClientID, kgo.ClientID)
	if sv := cl.OptValues(kgo.SoftwareNameAndVersion); len(sv) == 2 {
		name, _ := sv[0].(string)
		version, _ := sv[1].(string)
		opts = append(opts, kgo.SoftwareNameAndVersion(name, version))
	}
	if l, ok := cl.OptValue(kgo.WithLogger).(kgo.Logger); ok {
		opts = append(opts, kgo.WithLogger(l))
	}
	read(cl, &opts, kgo.SeedBrokers, func(v []string) kgo.Opt { return kgo.SeedBrokers(v...) })
	// The dialer of a built client includes its TLS and its dial timeout.
	read(cl, &opts, kgo.Dialer, kgo.Dialer)
	read(cl, &opts, kgo.SASL, func(v []sasl.Mechanism) kgo.Opt { return kgo.SASL(shareMechanisms(v)...) })
	read(cl, &opts, kgo.MaxVersions, kgo.MaxVersions)
	read(cl, &opts, kgo.MinVersions, kgo.MinVersions)

	read(cl, &opts, kgo.RequestTimeoutOverhead, kgo.RequestTimeoutOverhead)
	read(cl, &opts, kgo.ConnIdleTimeout, kgo.ConnIdleTimeout)
	read(cl, &opts, kgo.RetryBackoffFn, kgo.RetryBackoffFn)
	read(cl, &opts, kgo.RequestRetries, func(v int64) kgo.Opt { return kgo.RequestRetries(int(v)) })
	read(cl, &opts, kgo.RetryTimeoutFn, kgo.RetryTimeoutFn)
	read(cl, &opts, kgo.ConcurrentTransactionsBackoff, kgo.ConcurrentTransactionsBackoff)
	read(cl, &opts, kgo.MetadataMaxAge, kgo.MetadataMaxAge)
	read(cl, &opts, kgo.MetadataMinAge, kgo.MetadataMinAge)
	read(cl, &opts, kgo.ConsiderMissingTopicDeletedAfter, kgo.ConsiderMissingTopicDeletedAfter)
	read(cl, &opts, kgo.BrokerMaxWriteBytes, kgo.BrokerMaxWriteBytes)
	read(cl, &opts, kgo.BrokerMaxReadBytes, kgo.BrokerMaxReadBytes)
	read(cl, &opts, kgo.MaxDecompressBatchBytes, kgo.MaxDecompressBatchBytes)
	read(cl, &opts, kgo.WithPools, func(v []kgo.Pool) kgo.Opt { return kgo.WithPools(v...) })
	read(cl, &opts, kgo.OnRebootstrapRequired, kgo.OnRebootstrapRequired)
	readSwitch(cl, &opts, kgo.AllowAutoTopicCreation, kgo.AllowAutoTopicCreation)
	readSwitch(cl, &opts, kgo.AlwaysRetryEOF, kgo.AlwaysRetryEOF)
	return opts
}

// read appends to opts an option that copies the setting key of cl, if its type is T.
func read[T any](cl *kgo.Client, opts *[]kgo.Opt, key any, build func(T) kgo.Opt) {
	if v, ok := cl.OptValue(key).(T); ok {
		*opts = append(*opts, build(v))
	}
}

// readSwitch is like read for an option without arguments, which it appends if cl has it enabled.
func readSwitch(cl *kgo.Client, opts *[]kgo.Opt, key any, build func() kgo.Opt) {
	if on, ok := cl.OptValue(key).(bool); ok && on {
		*opts = append(*opts, build())
	}
}

// value returns a setting of cl, or fallback if its type is not T.
func value[T any](cl *kgo.Client, key any, fallback T) T {
	if v, ok := cl.OptValue(key).(T); ok {
		return v
	}
	return fallback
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

// capsOf returns the user's version caps and those of the lanes, nil if there are none. cl was
// created with opts.
//
// The default of kgo.MaxVersions does not count as the user's: it would rule out InitProducerId
// v6 and v7. The lanes have the user's caps, or that default with those versions. Both get the
// keys of the drafts.
func capsOf(cl *kgo.Client, opts []kgo.Opt, drafts map[string]int16) (user, lanes *kversion.Versions) {
	base := value[*kversion.Versions](cl, kgo.MaxVersions, nil)
	if base == nil {
		return nil, nil
	}
	lanes = new(kversion.Versions)
	base.EachMaxKeyVersion(lanes.SetMaxKeyVersion)
	// kversion.Stable costs half as much as a whole kgo client.
	if slices.ContainsFunc(opts, maySetMaxVersions) && !base.Equal(kversion.Stable()) {
		user = base
	} else {
		lanes.SetMaxKeyVersion(keyInitProducerID, wire.MaxInitProducerIDVersion)
	}
	for _, key := range drafts {
		lanes.SetMaxKeyVersion(key, draftMaxVersion)
	}
	return user, lanes
}

// maySetMaxVersions reports whether o is kgo.MaxVersions, or an option without a known name,
// which may wrap it.
func maySetMaxVersions(o kgo.Opt) bool {
	name, ok := strings.CutPrefix(OptionName(o), "kgo.")
	return !ok || name == "MaxVersions" || !token.IsExported(name)
}

// draftMaxVersion is effectively no cap: each request type limits its own version.
const draftMaxVersion = 99

// backoffOf returns the user's backoff, with a short first delay and a cap of one second,
// because requests are retried until the context is done rather than a fixed number of
// times.
func backoffOf(cl *kgo.Client) func(streak int) time.Duration {
	fn := value[func(int) time.Duration](cl, kgo.RetryBackoffFn, nil)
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
