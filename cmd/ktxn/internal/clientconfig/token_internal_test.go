package clientconfig

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTokenIsRefreshedEarlyAndKeptUntilItExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var issued string
		cache := newTokenCache(func(context.Context) (token, error) { return parseToken(issued, time.Hour) })
		for _, step := range []struct {
			after        time.Duration
			issued, want string // empty for a failure
		}{{0, "a", "a"}, {29 * time.Minute, "b", "a"}, {time.Minute, "b", "b"}, {59 * time.Minute, "", "b"}, {time.Minute, "", ""}, {0, "c", "c"}} {
			time.Sleep(step.after) // the bubble's clock
			issued = step.issued
			got, err := cache.get(t.Context())
			require.Equal(t, step.want, got)
			require.Equal(t, step.want == "", err != nil)
		}
	})
}

func TestTokenFileIsReadForEachSignIn(t *testing.T) {
	file := setting{value: filepath.Join(t.TempDir(), "token")}
	cache := newTokenCache(file.readTokenFile)
	for _, want := range []string{"a", "b"} {
		require.NoError(t, os.WriteFile(file.value, []byte(want+"\r\n"), 0o600))
		got, err := cache.get(t.Context())
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func TestTokenCommandEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := setting{value: "exec sleep 600"}.runTokenCommand(ctx)
	require.ErrorIs(t, err, context.DeadlineExceeded)
}
