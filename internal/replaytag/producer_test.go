package replaytag_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
)

var earlierCopy = kgo.RecordHeader{Key: "__ktxn.replay.earlier", Value: []byte("1:50:blue")}

func producerHeader(value string) kgo.RecordHeader {
	return kgo.RecordHeader{Key: "__ktxn.replay.earlier.producer", Value: []byte(value)}
}

func TestProducerHeaderKeepsItsFormat(t *testing.T) {
	r := &kgo.Record{Headers: []kgo.RecordHeader{earlierCopy}}
	require.Equal(t, producerHeader("1:42:1"), replaytag.ProducerHeaderFor(r, 42))
}

func TestOriginAppliesOnlyToTheRecordOfTheNamedProducer(t *testing.T) {
	for name, c := range map[string]struct {
		headers []kgo.RecordHeader
		applies bool
	}{
		"written by the replay":         {[]kgo.RecordHeader{producerHeader("1:42:0")}, true},
		"forwarded":                     {[]kgo.RecordHeader{producerHeader("1:9:0")}, false},
		"forwarded in another order":    {[]kgo.RecordHeader{producerHeader("1:9:1"), earlierCopy}, false},
		"forwarded without its history": {[]kgo.RecordHeader{producerHeader("1:9:1")}, false},
		"sent again, header outdated":   {[]kgo.RecordHeader{producerHeader("1:9:0"), earlierCopy}, true},
		"replayed without the header":   {nil, true},
		"unknown version":               {[]kgo.RecordHeader{producerHeader("2:9:0")}, true},
		"malformed":                     {[]kgo.RecordHeader{producerHeader("1:x:0")}, true},
	} {
		r := copyWithOrigin(storedOrigin)
		r.ProducerID, r.Headers = 42, append(r.Headers, c.headers...)
		_, applies := replaytag.OriginOf(r)
		require.Equal(t, c.applies, applies, name)
	}
}
