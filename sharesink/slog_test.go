package sharesink_test

import (
	"log"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

// slogOf runs a scenario, and returns what it has written to slog.Default. The test must not be parallel.
func slogOf(t *testing.T, scenario func(*kit)) string {
	t.Helper()
	var logged strings.Builder
	previous, output, flags := slog.Default(), log.Writer(), log.Flags()
	slog.SetDefault(slog.New(slog.NewTextHandler(&logged, &slog.HandlerOptions{Level: slog.LevelDebug})))
	defer func() {
		slog.SetDefault(previous)
		log.SetOutput(output)
		log.SetFlags(flags)
	}()
	synctest.Test(t, func(t *testing.T) { scenario(newKit(t, embedded, 1)) })
	return logged.String()
}

// retryFatalError runs a sink whose Put fails for half a minute.
func (k *kit) retryFatalError(opts ...kgo.Opt) {
	k.Helper()
	k.produce(1)
	w := k.run(k.client(opts...), k.atLeastOnce(), only(refuseAll(errDown)))
	time.Sleep(30 * time.Second) // the bubble's clock
	require.NoError(k, w.stop())
}

func TestRetriesGoToSlogWithoutALogger(t *testing.T) {
	logged := slogOf(t, func(k *kit) { k.retryFatalError() })
	require.Regexp(t, `level=ERROR msg="sharesink: sink is retrying .*the database is down.* offset=0`, logged)
	require.Regexp(t, `level=WARN msg="sharesink: still waiting for .*the database is down`, logged)
	require.Equal(t, 2, strings.Count(logged, "\n"), logged)
}

func TestAnyLoggerReplacesSlog(t *testing.T) {
	for _, l := range []kgo.Logger{new(testkit.Log), kgo.BasicLogger(nil, kgo.LogLevelNone, nil)} {
		require.Empty(t, slogOf(t, func(k *kit) { k.retryFatalError(kgo.WithLogger(l)) }))
	}
}

func TestHealthySinkWritesNothingToSlog(t *testing.T) {
	for _, config := range []func(*kit) sharesink.Config{(*kit).atLeastOnce, (*kit).exactlyOnce, (*kit).withClaimLog} {
		require.Empty(t, slogOf(t, func(k *kit) {
			w := k.run(k.nc, config(k), only(&task{put: k.mirror}))
			for range 10 {
				k.produce(100)
				time.Sleep(10 * time.Second) // the bubble's clock
			}
			require.NoError(k, w.stop())
			require.Len(k, k.read(k.out), 1000)
		}))
	}
}

func TestWaitsForKafkaGoToSlogWithoutALogger(t *testing.T) {
	for name, tt := range map[string]struct {
		config func(*kit) sharesink.Config
		key    kmsg.Key
		err    *kerr.Error
		want   string
	}{
		"the claim log":        {(*kit).atLeastOnce, kmsg.Produce, kerr.NotEnoughReplicas, "ktxn: still waiting for a write to the claim log"},
		"output at least once": {(*kit).withoutClaimLog, kmsg.Produce, kerr.NotEnoughReplicas, "sharesink: still waiting for records to be written"},
		"output exactly once":  {(*kit).exactlyOnce, kmsg.Produce, kerr.NotEnoughReplicas, "ktxn: still waiting for records to be written"},
		"the group":            {(*kit).atLeastOnce, kmsg.ShareGroupHeartbeat, kerr.CoordinatorLoadInProgress, "ktxn: still waiting for"},
		"the session":          {(*kit).exactlyOnce, kmsg.InitProducerID, kerr.CoordinatorLoadInProgress, "ktxn: still waiting for a request"},
	} {
		t.Run(name, func(t *testing.T) {
			require.Contains(t, slogOf(t, func(k *kit) {
				k.produce(1)
				cfg := tt.config(k)
				fault := k.emb.Inject(txntest.Fault{Key: int16(tt.key), Node: txntest.AnyNode, Action: txntest.Answer, Code: tt.err.Code, Times: -1})
				w := k.run(k.nc, cfg, only(&task{put: k.mirror}))
				time.Sleep(20 * time.Second) // the bubble's clock
				require.Positive(k, fault.Hits())
				fault.Remove()
				k.eventually(func() bool { return len(k.read(k.out)) == 1 }, "it recovers")
				require.NoError(k, w.stop())
			}), `level=WARN msg="`+tt.want)
		})
	}
}
