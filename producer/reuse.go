package producer

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
)

// Reading options requires a kgo client, which costs far more than the rest of
// a producer. So the default values and those of the most recent options are
// cached, which also retains the most recent partitioner and compressor.
var (
	defaultsRead atomic.Pointer[optionsRead]
	lastRead     atomic.Pointer[optionsRead]
)

// optionsRead is a cache entry: a list of options, and the values that were read from it.
type optionsRead struct {
	given  []kgo.Opt
	values settings
}

// readOrReuse returns the values of the given options.
func readOrReuse(given []kgo.Opt) (settings, error) {
	cache := &lastRead
	if len(given) == 0 {
		cache = &defaultsRead
	}
	if r := cache.Load(); r != nil && slices.EqualFunc(r.given, given, kgocompat.SameProducerOpt) {
		return r.values, nil
	}
	r := &optionsRead{given: given}
	if err := r.values.read(given); err != nil {
		return settings{}, err
	}
	cache.Store(r)
	return r.values, nil
}

// compressors caches one compressor per list of codecs. A compressor holds a
// pool of encoders, which all producers should share.
var compressors struct {
	sync.Mutex
	all []sharedCompressor
}

type sharedCompressor struct {
	codecs     []kgo.CompressionCodec // never nil
	compressor kgo.Compressor
}

// compressorFor returns the shared compressor for a list of codecs, creating it on first use.
func compressorFor(codecs []kgo.CompressionCodec) (sharedCompressor, error) {
	compressors.Lock()
	defer compressors.Unlock()
	for _, c := range compressors.all {
		if slices.Equal(c.codecs, codecs) {
			return c, nil
		}
	}
	compressor, err := kgo.DefaultCompressor(slices.Clone(codecs)...) // it writes to its arguments
	if err != nil {
		return sharedCompressor{}, err
	}
	c := sharedCompressor{append([]kgo.CompressionCodec{}, codecs...), compressor}
	compressors.all = append(compressors.all, c)
	return c, nil
}
