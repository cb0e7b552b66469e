package netclient_test

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

type loopHook struct{}

func (*loopHook) OnLoopFailure(txnloop.Failure) {}

type misdeclaredHook struct{}

func (misdeclaredHook) OnLoopFailure(error) {}

func TestHookWithoutAnInterfaceIsLogged(t *testing.T) {
	var log strings.Builder
	newClient(t, kgo.SeedBrokers(newCluster(t).ListenAddrs()...), kgo.WithLogger(kgo.BasicLogger(&log, kgo.LogLevelWarn, nil)),
		netclient.WithHooks(new(loopHook), loopHook{}, new(retryHook), new(connectHook), misdeclaredHook{})).Close()
	lines := strings.Split(strings.TrimSpace(log.String()), "\n")
	require.Len(t, lines, 2)
	require.Regexp(t, `implements no hook interface.* netclient_test\.loopHook`, lines[0])
	require.Contains(t, lines[1], "misdeclaredHook")
}

// A hook that only implements an interface that isModuleHook lacks would be logged as never called.
func TestEveryHookInterfaceIsRecognized(t *testing.T) {
	hooks := []kgo.Hook{
		struct {
			netclient.HookCoordinatorChange
		}{},
		struct{ netclient.HookRetry }{},
		struct{ outbox.HookCommit }{},
		struct{ outbox.HookFailure }{},
		struct{ outbox.HookRun }{},
		struct{ outbox.Propagator }{},
		struct{ publisher.HookCall }{},
		struct{ publisher.HookPublisher }{},
		struct{ shareconsumer.HookLocksLost }{},
		struct{ sharesink.HookCommit }{},
		struct{ sharesink.HookFailure }{},
		struct{ sharesink.HookRun }{},
		struct{ state.HookRun }{},
		struct{ txnloop.HookCommit }{},
		struct{ txnloop.HookFailure }{},
		struct{ txnloop.HookRun }{},
		struct{ txnsession.HookCommit }{},
		struct{ txnsession.HookHeartbeatMiss }{},
		struct{ txnsession.HookPool }{},
		struct{ txnsession.HookSessionChange }{},
		struct{ txnsession.HookStateChange }{},
		struct{ txnsession.HookTxnEnd }{},
		struct{ txnsession.HookTxnRecord }{},
	}
	var listed []string
	for _, h := range hooks {
		listed = append(listed, reflect.TypeOf(h).Field(0).Type.String())
	}
	require.ElementsMatch(t, declaredHookInterfaces(t), listed)

	var log strings.Builder
	newClient(t, kgo.SeedBrokers(newCluster(t).ListenAddrs()...), kgo.WithLogger(kgo.BasicLogger(&log, kgo.LogLevelWarn, nil)),
		netclient.WithHooks(hooks...)).Close()
	require.Empty(t, log.String())
}

// declaredHookInterfaces returns the hook interfaces in the source of the public packages.
func declaredHookInterfaces(t *testing.T) (names []string) {
	paths, err := filepath.Glob("../*/*.go")
	require.NoError(t, err)
	re := regexp.MustCompile(`(?m)^type (Hook\w+|Propagator) interface`) // a relay looks for a Propagator among the hooks
	for _, path := range paths {
		source, err := os.ReadFile(path)
		require.NoError(t, err)
		for _, m := range re.FindAllSubmatch(source, -1) {
			names = append(names, filepath.Base(filepath.Dir(path))+"."+string(m[1]))
		}
	}
	return names
}
