package txnsession_test

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txnsession"
)

// A session's producers contend with every lock that its Commit takes. A sync.Mutex cannot
// count them, so the test reruns itself in a build with a counting mutex.
func TestCommitTakesFewLocks(t *testing.T) {
	testkit.Recompiles(t)
	const child = "KTXN_COUNTING_MUTEX"
	if os.Getenv(child) == "" {
		cmd := exec.CommandContext(t.Context(), "go", "test", "-v", "-vet=off", "-count=1",
			"-overlay", countingMutexOverlay(t), "-run", "^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), child+"=1")
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.Contains(t, string(out), "--- PASS: "+t.Name())
		return
	}
	embedded(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r")
		before := txnsession.Locks(s)
		require.Positive(t, before, "the mutex counts its locks")
		require.NoError(t, s.Commit(context.Background()))
		require.LessOrEqual(t, txnsession.Locks(s)-before, 8)
	})
}

// countingMutexOverlay writes a build overlay that makes Session.mu a countingMutex, and
// returns its path.
func countingMutexOverlay(t *testing.T) string {
	t.Helper()
	src, err := os.ReadFile("session.go")
	require.NoError(t, err)
	field := regexp.MustCompile(`\bmu +sync\.Mutex\b`)
	require.Len(t, field.FindAll(src, -1), 1, "session.go declares one mutex")

	dir := t.TempDir()
	patched, overlay := filepath.Join(dir, "session.go"), filepath.Join(dir, "overlay.json")
	require.NoError(t, os.WriteFile(patched, field.ReplaceAll(src, []byte("mu countingMutex")), 0o600))
	spec, err := json.Marshal(map[string]any{"Replace": map[string]string{"session.go": patched}})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(overlay, spec, 0o600))
	return overlay
}
