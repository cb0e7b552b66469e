package dlq_test

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
	"github.com/ktxn/ktxn/internal/replaytag"
)

func header(key, value string) kgo.RecordHeader {
	return kgo.RecordHeader{Key: key, Value: []byte(value)}
}

// letterOf returns a loop's dead letter for r, with further headers at the end.
func letterOf(r *kgo.Record, more ...kgo.RecordHeader) dlq.Letter {
	return dlq.Parse(&kgo.Record{Topic: "letters", Key: r.Key, Value: r.Value, Timestamp: r.Timestamp, Headers: slices.Concat(r.Headers, []kgo.RecordHeader{
		header("__connect.errors.topic", r.Topic),
		header("__connect.errors.partition", strconv.Itoa(int(r.Partition))),
		header("__connect.errors.offset", strconv.FormatInt(r.Offset, 10)),
	}, more)})
}

func order(headers ...kgo.RecordHeader) *kgo.Record {
	return &kgo.Record{Topic: "orders", Partition: 2, Offset: 7, Key: []byte("k"), Value: []byte("v"), Timestamp: time.UnixMilli(1000), Headers: headers}
}

func requireOrigin(t *testing.T, r *kgo.Record, millis int64) {
	t.Helper()
	got, ok := replaytag.OriginOf(r)
	require.True(t, ok)
	require.Equal(t, replaytag.Origin{Topic: "orders", Partition: 2, Offset: 7, UnixMilli: millis}, got)
}

func TestEveryCopyNamesTheFirstOriginal(t *testing.T) {
	r := order()
	for i, to := range []dlq.Route{{Topic: "orders", Group: "billing"}, {Topic: "orders"}, {Topic: "retries", Partition: 1}} {
		r = letterOf(r).Restore(to, i == 1)
		requireOrigin(t, r, 1000)
		require.Len(t, slices.DeleteFunc(slices.Clone(r.Headers), func(h kgo.RecordHeader) bool { return h.Key != replaytag.OriginHeader }), 1)
		r.Offset, r.Timestamp = 50, time.UnixMilli(2000)
	}
}

func TestOriginIgnoresTheHeadersThatTheRecordHasInherited(t *testing.T) {
	input := &kgo.Record{Topic: "carts", Value: []byte("cart")}
	forwarded := order(replaytag.Origin{Topic: "carts", Offset: 3, UnixMilli: 5}.HeaderFor(input), header("__ktxn.errors.timestamp", "5"))
	requireOrigin(t, letterOf(forwarded).Restore(dlq.Route{Topic: "orders"}, false), 1000)
}

func TestOriginHasTheTimestampThatTheLetterCouldNotKeep(t *testing.T) {
	requireOrigin(t, letterOf(order(), header("__ktxn.errors.timestamp", "5")).Restore(dlq.Route{Topic: "orders"}, false), 5)
}

func TestCopyOfAnUnknownOffsetHasNoOrigin(t *testing.T) {
	r := order()
	r.Offset = -1
	for _, h := range letterOf(r).Restore(dlq.Route{Topic: "orders"}, false).Headers {
		require.NotEqual(t, replaytag.OriginHeader, h.Key)
	}
}

// Such a letter has the time of the failure.
func TestCopyOfABrokersLetterHasNoOrigin(t *testing.T) {
	l := dlq.Parse(order(header("__dlq.errors.topic", "carts"), header("__dlq.errors.partition", "2"), header("__dlq.errors.offset", "7")))
	require.EqualValues(t, 7, l.SourceOffset)
	_, ok := replaytag.OriginOf(l.Restore(dlq.Route{Topic: "carts"}, false))
	require.False(t, ok)
}
