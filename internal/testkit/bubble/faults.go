package bubble

import (
	"context"
	"errors"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

// ErrDown is the error of a database or another dependency during its outage.
var ErrDown = errors.New("connection refused")

// FailingFor returns a function that fails with ErrDown until d has passed.
func FailingFor(d time.Duration) func() error {
	recovery := time.Now().Add(d)
	return func() error {
		if time.Now().Before(recovery) {
			return ErrDown
		}
		return nil
	}
}

// Cut breaks the connection of every request that has the key.
func (e *Env) Cut(key kmsg.Key, action txntest.Action) *txntest.Injection {
	return e.Cluster.Inject(txntest.Fault{Key: int16(key), Node: txntest.AnyNode, Action: action, Times: -1})
}

// Service is a program that runs until its context is done.
type Service func(context.Context, *netclient.Client) error

// KillAt runs a service until it is stuck at the fault, and then kills it: its network is gone before its context
// is done, so no cleanup reaches a broker.
func (e *Env) KillAt(fault *txntest.Injection, run Service) {
	defer fault.Remove()
	network := faultnet.New(faultnet.WithDialer(testkit.DialerOf(e.T, e.Cluster.Opts())))
	defer network.Close()
	nc, err := e.Cluster.NewClient(kgo.Dialer(network.Dial), silent)
	require.NoError(e.T, err)
	defer nc.Close()
	time.AfterFunc(5*time.Second, network.DownAll)
	require.NoError(e.T, run(e.Within(6*time.Second), nc))
	require.Positive(e.T, fault.Hits())
}
