package worker_test

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

type client func() worker.Producer

func (c client) Producer(context.Context, string) (worker.Producer, error) { return c(), nil }

func serve(t *testing.T, c client, jobs ...worker.Job) ([]worker.Sample, error) {
	t.Helper()
	return serveWith(t, c, jobs...)
}

func serveWith(t *testing.T, c worker.Client, jobs ...worker.Job) ([]worker.Sample, error) {
	t.Helper()
	payload := filepath.Join(t.TempDir(), "payload")
	require.NoError(t, os.WriteFile(payload, []byte("aabbcc"), 0o600))
	var in, out bytes.Buffer
	for _, job := range jobs {
		job.Payload, job.Size = payload, 2
		require.NoError(t, json.NewEncoder(&in).Encode(job))
	}
	if err := worker.Serve(t.Context(), &in, &out, func(worker.Job) (worker.Client, error) { return c, nil }); err != nil {
		return nil, err
	}
	samples := make([]worker.Sample, len(jobs))
	lines := json.NewDecoder(&out)
	for i := range samples {
		require.NoError(t, lines.Decode(&samples[i]))
	}
	return samples, nil
}

func TestSetUpIsDoneOnceAndNotTimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		job := worker.Job{Kind: worker.Produce, IDs: 3, Records: 5, Duration: time.Second}
		samples, err := serve(t, func() worker.Producer {
			time.Sleep(time.Minute) // the bubble's clock
			return func(_ context.Context, values [][]byte) error {
				time.Sleep(time.Duration(len(values)) * 20 * time.Millisecond) // the bubble's clock
				return nil
			}
		}, job, job)
		require.NoError(t, err)
		for i, records := range []int{165, 150} {
			got := samples[i]
			got.CPU, got.Allocs = 0, 0
			require.Equal(t, worker.Sample{Units: 30, Records: records, Wall: time.Second, P99: 100 * time.Millisecond}, got)
		}
	})
}

func TestTransactInitializesEachIDOnceAndUntimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		job := func(id string) worker.Job { return worker.Job{Kind: worker.Transact, ID: id, Records: 3} }
		producers := 0
		samples, err := serve(t, func() worker.Producer {
			producers++
			time.Sleep(time.Minute) // the bubble's clock
			return func(context.Context, [][]byte) error {
				time.Sleep(time.Second) // the bubble's clock
				return nil
			}
		}, job("a"), job("b"), job("a"))
		require.NoError(t, err)
		require.Equal(t, 2, producers)
		for _, got := range samples {
			got.CPU, got.Allocs = 0, 0
			require.Equal(t, worker.Sample{Units: 1, Records: 3, Wall: time.Second}, got)
		}
	})
}

func TestFailedTransactionFailsTheJob(t *testing.T) {
	results := []error{nil, io.ErrClosedPipe}
	_, err := serve(t, func() worker.Producer {
		return func(context.Context, [][]byte) (err error) {
			err, results = results[0], results[1:]
			return err
		}
	}, worker.Job{Kind: worker.Produce, IDs: 1, Records: 1})
	require.ErrorIs(t, err, io.ErrClosedPipe)
}

func TestMemoryIsWhatEachProducerKeeps(t *testing.T) {
	const size = 128 << 10
	for _, kind := range []worker.Kind{worker.Start, worker.Idle} {
		samples, err := serve(t, func() worker.Producer {
			retained := make([]byte, size)
			return func(context.Context, [][]byte) error {
				runtime.KeepAlive(retained)
				return nil
			}
		}, worker.Job{Kind: kind, IDs: 200})
		require.NoError(t, err)
		require.InEpsilon(t, size, samples[0].Memory, 0.2, kind)
	}
}
