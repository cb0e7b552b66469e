package writer_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/txn/writer"
)

// Producers of a session share a writer, so their options must be the same. A compressor
// of the user's must be the very same value.
func TestProducersOfASessionMustAgree(t *testing.T) {
	gzip, err := kgo.DefaultCompressor(kgo.GzipCompression())
	require.NoError(t, err)
	for _, own := range []kgo.Compressor{nil, gzip} {
		first := writer.DefaultOptions()
		if own != nil {
			first.Codecs, first.Compressor = nil, own
		}
		w := writer.NewWith(newFakeSession(), newFakeCluster(), nil, first)
		require.NoError(t, w.Configure(&first))
		require.NoError(t, w.Configure(nil), "no options take what there is")
		for option, change := range map[string]func(o *writer.Options){
			"WithCompressor":                      func(o *writer.Options) { o.Codecs, o.Compressor = nil, brokenCompressor{} },
			"ProducerBatchMaxBytes":               func(o *writer.Options) { o.BatchMaxBytes = func(string) int32 { return 1000 } },
			"MaxBufferedRecords":                  func(o *writer.Options) { o.MaxBufferedRecords++ },
			"MaxBufferedBytes":                    func(o *writer.Options) { o.MaxBufferedBytes++ },
			"MaxProduceRequestsInflightPerBroker": func(o *writer.Options) { o.MaxInflight-- },
			"ProducerLinger":                      func(o *writer.Options) { o.Linger++ },
			"ManualFlushing":                      func(o *writer.Options) { o.ManualFlushing = true },
			"ProduceRequestTimeout":               func(o *writer.Options) { o.RequestTimeout++ },
			"RecordDeliveryTimeout":               func(o *writer.Options) { o.RecordTimeout++ },
			"RecordRetries":                       func(o *writer.Options) { o.RecordRetries-- },
			"UnknownTopicRetries":                 func(o *writer.Options) { o.UnknownRetries++ },
		} {
			o := first
			change(&o)
			var conflict *writer.ConflictError
			require.ErrorAs(t, w.Configure(&o), &conflict)
			require.Equal(t, option, conflict.Option)
			require.ErrorContains(t, conflict, option)
		}
	}
}
