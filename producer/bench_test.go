package producer_test

import (
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/producer"
)

// BenchmarkNew creates sessions with a producer each, and reports what an idle one keeps.
func BenchmarkNew(b *testing.B) {
	zstd := []kgo.ProducerOpt{kgo.DefaultProduceTopic("t"), kgo.ProducerBatchCompression(kgo.ZstdCompression())}
	for _, c := range []struct {
		name string
		opts func() []kgo.ProducerOpt
	}{
		{"no options", func() []kgo.ProducerOpt { return nil }},
		{"same options", func() []kgo.ProducerOpt { return zstd }},
		{"new options", func() []kgo.ProducerOpt { return []kgo.ProducerOpt{kgo.DefaultProduceTopic(b.Name())} }},
	} {
		b.Run(c.name, func(b *testing.B) {
			nc := offline(b).Client()
			var retained [1000]*producer.Producer
			before := liveBytes()
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				p, err := producer.NewTransactional(nc, "id", c.opts()...)
				require.NoError(b, err)
				retained[i%len(retained)] = p
			}
			b.ReportMetric((liveBytes()-before)/float64(min(b.N, len(retained))), "kept-B/op")
			runtime.KeepAlive(&retained)
		})
	}
}

func liveBytes() float64 {
	runtime.GC()
	runtime.GC() // The second one empties each sync.Pool.
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}
