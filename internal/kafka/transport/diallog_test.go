package transport_test

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit"
)

func TestUnreachableBrokersAreLoggedRarely(t *testing.T) {
	for _, level := range []kgo.LogLevel{kgo.LogLevelWarn, kgo.LogLevelDebug} {
		synctest.Test(t, func(t *testing.T) {
			log := &testkit.Log{Verbosity: level}
			c, err := transport.New(transport.Options{Kgo: []kgo.Opt{
				kgo.SeedBrokers("first.test:9092", "second.test:9092"), kgo.WithLogger(log),
				kgo.Dialer(func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("down") }),
			}})
			require.NoError(t, err)
			defer c.Close()
			other, err := kgo.NewClient(c.Settings()...) // as for a lane or a group member
			require.NoError(t, err)
			defer other.Close()
			for range 25 {
				require.Error(t, c.LookupClient().Ping(t.Context()))
				require.Error(t, other.Ping(t.Context()))
				time.Sleep(time.Second) // the bubble's clock
			}
			for _, addr := range []string{"first.test", "second.test"} {
				require.Len(t, log.Lines("WARN", "unable to open connection", addr), 3)
				require.Equal(t, level == kgo.LogLevelDebug, len(log.Lines("DEBUG", "unable to open connection", addr)) > 0)
			}
		})
	}
}
