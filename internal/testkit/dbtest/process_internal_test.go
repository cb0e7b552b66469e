//go:build linux

package dbtest

import (
	"context"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// The kernel kills a child when the thread that started it ends. Go ends a thread when a goroutine that is
// locked to it returns, and that can be any goroutine of the tests.
func TestInitializationSurvivesThreadsThatEnd(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	var ender sync.WaitGroup
	defer ender.Wait()
	defer stop()
	ender.Go(func() { endThreads(ctx) })
	for range 1000 {
		require.NoError(t, serverWithEmptyInitdb(t).initialize(ctx))
	}
}

func endThreads(ctx context.Context) {
	for ctx.Err() == nil {
		var thread sync.WaitGroup
		thread.Go(runtime.LockOSThread)
		thread.Wait()
	}
}

// serverWithEmptyInitdb returns a server whose initdb does nothing.
func serverWithEmptyInitdb(t *testing.T) *Server {
	dir, err := os.MkdirTemp("", "ktxn-db-") //nolint:usetesting // the server's user cannot enter t.TempDir
	require.NoError(t, err)
	s := &Server{Kind: Postgres, dir: dir, program: program{path: filepath.Join(dir, "postgres")}}
	t.Cleanup(s.Close)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "initdb"), []byte("#!/bin/sh\n"), 0o755))
	return s
}
