package replaytag_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
)

func copyWithOrigin(text string) *kgo.Record {
	return &kgo.Record{
		Topic: "orders", Key: []byte("1234"), Value: []byte("56789"),
		Headers: []kgo.RecordHeader{{Key: "__ktxn.origin", Value: []byte(text)}},
	}
}

const storedOrigin = "1:orders:cbf43926:old-orders:2:7:1767225600000"

func TestOriginKeepsItsFormat(t *testing.T) {
	r, want := copyWithOrigin(storedOrigin), replaytag.Origin{Topic: "old-orders", Partition: 2, Offset: 7, UnixMilli: 1767225600000}
	require.Equal(t, r.Headers[0], want.HeaderFor(r))
	got, ok := replaytag.OriginOf(r)
	require.True(t, ok)
	require.Equal(t, want, got)
	require.False(t, replaytag.IsForOther(r, "billing"))
}

func TestForwardedOriginDoesNotApply(t *testing.T) {
	for name, change := range map[string]func(*kgo.Record){
		"topic": func(r *kgo.Record) { r.Topic = "bills" },
		"key":   func(r *kgo.Record) { r.Key = nil },
		"value": func(r *kgo.Record) { r.Value = []byte("other") },
	} {
		r := copyWithOrigin(storedOrigin)
		change(r)
		_, ok := replaytag.OriginOf(r)
		require.False(t, ok, name)
	}
}

func TestMalformedOriginIsIgnored(t *testing.T) {
	const bound = "1:orders:cbf43926:"
	for _, text := range []string{
		"", "2:orders:cbf43926:orders:2:7:1", bound, bound + "orders:2:7", bound + ":2:7:1", bound + "orders:-1:7:1",
		bound + "orders:2147483648:7:1", bound + "orders:2:-1:1", bound + "orders:2:9223372036854775807:1", bound + "orders:2:7:1:0",
	} {
		_, ok := replaytag.OriginOf(copyWithOrigin(text))
		require.False(t, ok, text)
	}
}
