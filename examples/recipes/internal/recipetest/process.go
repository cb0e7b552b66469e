package recipetest

import (
	"context"
	"flag"
	"io"
	"log/slog"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// Process is a worker or a committer, with a network of its own.
type Process struct {
	Name       string
	Client     *netclient.Client
	Committer  *txnsession.Committer
	Connection []kgo.Opt
	Network    *faultnet.Net

	scene  *Scene
	cancel context.CancelFunc
	exited chan struct{}
	err    error
}

func (s *Scene) start(name string, run func(context.Context, *Process) error) *Process {
	p := &Process{Name: name, Network: s.Network(), scene: s, exited: make(chan struct{})}
	own := []kgo.Opt{kgo.Dialer(p.Network.Dial), kgo.WithLogger(kgo.BasicLogger(io.Discard, kgo.LogLevelNone, nil))}
	p.Connection = slices.Concat(s.Opts(), own)
	var err error
	p.Client, err = s.NewClient(own...)
	require.NoError(s.T, err)
	p.Committer, err = txnsession.NewCommitter(p.Client)
	require.NoError(s.T, err)
	ctx, cancel := context.WithCancel(s.T.Context())
	p.cancel = cancel
	go func() {
		defer close(p.exited)
		defer p.Client.Close()
		p.err = run(ctx, p)
	}()
	s.T.Cleanup(func() { <-p.exited })
	return p
}

// Serve is the work for an order, such as a call of another service. See [Scene.SetService].
func (p *Process) Serve() error {
	p.scene.mu.Lock()
	service := p.scene.service
	p.scene.mu.Unlock()
	if service == nil {
		return nil
	}
	return service()
}

// HasExited reports whether the process's function has returned.
func (p *Process) HasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// Stop cancels the process's context, and returns its error.
func (p *Process) Stop() error {
	p.cancel()
	<-p.exited
	return p.err
}

func (p *Process) rejectBills(times int, err *kerr.Error) *faultnet.Injection {
	return p.Network.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.Answer, Code: err.Code, Times: times})
}

// kill ends the process so that no cleanup reaches a broker.
func (p *Process) kill() {
	p.Network.DownAll()
	p.cancel()
}

// RunMain calls a recipe's main with arguments. It interrupts main, as Ctrl-C does, once await has returned.
// await must wait for an effect of main, which shows that main has begun to handle signals.
func RunMain(t *testing.T, main, await func(), args ...string) {
	t.Helper()
	defer func(args []string, flags *flag.FlagSet) { os.Args, flag.CommandLine = args, flags }(os.Args, flag.CommandLine)
	os.Args = append([]string{"recipe"}, args...)
	flag.CommandLine = flag.NewFlagSet("recipe", flag.PanicOnError)
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		main() // a failure exits the test
	}()
	await()
	self, err := os.FindProcess(os.Getpid())
	require.NoError(t, err)
	require.NoError(t, self.Signal(os.Interrupt))
	<-returned
}

// Main runs a recipe's tests without its warnings, of which they cause thousands, and checks for leaked goroutines.
func Main(m *testing.M) {
	slog.SetDefault(slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError})))
	goleak.VerifyTestMain(kafkatest.Main(m))
}
