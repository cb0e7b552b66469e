package coordquery_test

import (
	"io"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/coordquery"
)

func TestRetryRepeatsOnlyQuickConnectionFailures(t *testing.T) {
	for name, tc := range map[string]struct {
		err      error
		takes    time.Duration
		attempts int
	}{
		"success":           {nil, 0, 1},
		"denied":            {kerr.GroupAuthorizationFailed, 0, 1},
		"broken connection": {io.EOF, 0, 4},
		"dead broker":       {&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}, 0, 4},
		"slow lookup":       {io.EOF, 10 * time.Second, 2},
		"kgo has retried":   {io.EOF, 30 * time.Second, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				attempts := 0
				last, err := coordquery.Retry(t.Context(), func() (int, error) {
					attempts++
					time.Sleep(tc.takes) // the bubble's clock
					return attempts, tc.err
				})
				require.ErrorIs(t, err, tc.err)
				require.Equal(t, tc.attempts, last)
			})
		})
	}
}
