package kgocompat_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
)

// OptionName relies on how kgo builds its options. If that changes, messages name only an option's type,
// and loops and views reject kgo's options.
func TestKgoOptionsAreNamedAfterTheirFunctions(t *testing.T) {
	for name, opt := range map[string]kgo.Opt{
		"SeedBrokers":            kgo.SeedBrokers("broker:9092"),
		"WithHooks":              kgo.WithHooks(),
		"WithLogger":             kgo.WithLogger(nil),
		"WithContext":            kgo.WithContext(t.Context()),
		"MaxVersions":            kgo.MaxVersions(nil),
		"DisableIdempotentWrite": kgo.DisableIdempotentWrite(),
		"ConsumeRegex":           kgo.ConsumeRegex(),
		"ConsumeExcludeTopics":   kgo.ConsumeExcludeTopics("t"),
		"InstanceID":             kgo.InstanceID("id"),
		"OnPartitionsRevoked":    kgo.OnPartitionsRevoked(nil),
	} {
		require.Equal(t, "kgo."+name, kgocompat.OptionName(opt))
	}
}
