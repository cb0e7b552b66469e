package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
)

// workerEnv is set in the processes that -against starts.
const workerEnv = "KTXN_BENCH_LOOP_WORKER"

// buildScript builds this command twice in directory $2, with the same flags: against the working
// tree, and against commit $1.
const buildScript = `set -e
cd "$(git rev-parse --show-toplevel)"
git archive -o "$2/src.tar" --end-of-options "$1"
mkdir "$2/src"
tar -xf "$2/src.tar" -C "$2/src"
rm -rf "$2/src/bench"
mkdir "$2/src/bench"
cp -R bench/go.mod bench/go.sum bench/cmd bench/internal bench/report "$2/src/bench"
go build -C bench -trimpath -buildvcs=false -o "$2/ktxn" ./cmd/loop
go build -C "$2/src/bench" -trimpath -buildvcs=false -o "$2/against" ./cmd/loop`

// startVersions starts a worker process for the working tree and one for commit. Both are children,
// so that neither has the heap that loading the input leaves behind.
func startVersions(ctx context.Context, commit string) (sides []side, stop func(), err error) {
	dir, err := os.MkdirTemp("", "ktxn-bench-")
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var workers []*exec.Cmd
	stop = func() {
		cancel()
		for _, w := range workers {
			_ = w.Wait() // it was killed
		}
		_ = os.RemoveAll(dir)
	}
	if out, err := exec.CommandContext(ctx, "sh", "-c", buildScript, "sh", commit, dir).CombinedOutput(); err != nil {
		stop()
		return nil, nil, fmt.Errorf("building against %s: %w\n%s", commit, err, out)
	}
	for _, name := range []string{"ktxn", "against"} {
		w := exec.CommandContext(ctx, filepath.Join(dir, name))
		s, err := startWorker(name, w)
		if err != nil {
			stop()
			return nil, nil, err
		}
		workers, sides = append(workers, w), append(sides, s)
	}
	return sides, stop, nil
}

func startWorker(name string, w *exec.Cmd) (side, error) {
	w.Env, w.Stderr = append(os.Environ(), workerEnv+"=1"), os.Stderr
	stdin, inErr := w.StdinPipe()
	stdout, outErr := w.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return side{}, err
	}
	jobs, samples := json.NewEncoder(stdin), json.NewDecoder(stdout)
	return side{name, func(_ context.Context, cfg config) (s sample, err error) {
		if err = jobs.Encode(cfg); err == nil {
			err = samples.Decode(&s)
		}
		if err != nil {
			return s, fmt.Errorf("the worker did not respond: %w", err)
		}
		return s, nil
	}}, w.Start()
}

// serve measures txnloop once for each config on stdin, until that is closed.
func serve() error {
	for jobs := json.NewDecoder(os.Stdin); ; {
		var cfg config
		if err := jobs.Decode(&cfg); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		s, err := measure(context.Background(), cfg, runLoop)
		if err != nil {
			return err
		}
		if err := json.NewEncoder(os.Stdout).Encode(s); err != nil {
			return err
		}
	}
}
