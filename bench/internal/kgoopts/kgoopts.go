// Package kgoopts gives the workers of ktxn and kgo the same producer options.
package kgoopts

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

var codecs = map[string]kgo.CompressionCodec{
	"none":   kgo.NoCompression(),
	"gzip":   kgo.GzipCompression(),
	"snappy": kgo.SnappyCompression(),
	"lz4":    kgo.Lz4Compression(),
	"zstd":   kgo.ZstdCompression(),
}

// For returns the options for the producers of a job.
func For(job worker.Job) ([]kgo.ProducerOpt, error) {
	codec, ok := codecs[job.Codec]
	if !ok {
		return nil, fmt.Errorf("unknown codec %q", job.Codec)
	}
	opts := []kgo.ProducerOpt{kgo.DefaultProduceTopic(job.Topic), kgo.ProducerBatchCompression(codec)}
	if job.Spread {
		opts = append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	}
	return opts, nil
}
