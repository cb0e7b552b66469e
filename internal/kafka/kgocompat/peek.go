package kgocompat

import (
	"bytes"
	"context"
	"runtime"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Peek returns the value that opts give to an option. It fails as [Inspect] does.
func Peek[T any](opts []kgo.Opt, option any) (v T, err error) {
	err = Inspect(opts, func(r *Reader) { v = Read[T](r, option) })
	return v, err
}

// Inspect calls read with a reader of the values in opts, except those of kgo.WithContext and kgo.WithCompressor. The
// hooks, logger and SASL mechanisms in opts never see a client, and concurrent calls may share opts. Inspect fails if
// kgo rejects opts, or if a read fails.
//
// Only a client can read an option. kgo calls OnNewClient on the hooks in order, before it starts any
// goroutine, so the first hook reads the values and ends the goroutine that is creating the client.
func Inspect(opts []kgo.Opt, read func(*Reader)) (err error) {
	first := kgo.WithHooks(peeker(func(cl *kgo.Client) {
		r := NewReader(cl)
		read(r)
		err = r.Err()
	}))
	overrides := []kgo.Opt{
		kgo.WithContext(context.Background()), // the client is never closed, so it would stay a child of the user's context
		kgo.WithCompressor(NoCompressor{}),
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		var cl *kgo.Client
		cl, err = kgo.NewClient(slices.Concat([]kgo.Opt{first}, opts, overrides)...)
		if err == nil {
			cl.Close()
			err = unsupportedf("kgo.NewClient does not call OnNewClient")
		}
	}()
	<-done
	return err
}

// peeker is a hook that reads from a new client, and then ends the goroutine that is creating it.
type peeker func(*kgo.Client)

func (read peeker) OnNewClient(cl *kgo.Client) {
	read(cl)
	runtime.Goexit()
}

// NoCompressor is the compressor for a client that only reads options. Without a compressor, kgo.NewClient writes to
// the codecs of kgo.ProducerBatchCompression, which other goroutines may be reading through the same option.
type NoCompressor struct{}

// Compress returns src.
func (NoCompressor) Compress(_ *bytes.Buffer, src []byte, _ ...kgo.CompressFlag) ([]byte, kgo.CompressionCodecType) {
	return src, kgo.CodecNone
}

// PeekHooks returns the hooks in opts. It fails as [Inspect] does.
func PeekHooks(opts []kgo.Opt) ([]kgo.Hook, error) {
	if len(opts) == 0 {
		return nil, nil
	}
	hooks, err := Peek[[]kgo.Hook](opts, kgo.WithHooks)
	return slices.DeleteFunc(slices.Clone(hooks), isPeeker), err
}

// PeekContext returns a context with the values of kgo.WithContext in opts. It may be canceled. Inspect replaces that
// option, so PeekContext finds it by its name, and fails as [Identify] does.
func PeekContext(opts []kgo.Opt) (context.Context, error) {
	named, _, err := Split(opts, "kgo.WithContext")
	if err != nil {
		return nil, err
	}
	if len(named) == 0 {
		return context.Background(), nil
	}
	cl, err := kgo.NewClient(append(named, kgo.DisableClientMetrics())...) // without topics, it connects to no broker
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	return cl.Context(), nil
}

func isPeeker(h kgo.Hook) bool {
	_, ok := h.(peeker)
	return ok
}
