package kafkatest

import (
	"cmp"
	"context"
	"errors"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/ktxn/ktxn/internal/testkit/tier"
)

// serverEnv is the environment variable with the address of a Server.
const serverEnv = "KTXN_KAFKATEST"

// provideTime bounds the start of a cluster, downloads included.
const provideTime = 8 * time.Minute

// Shared returns the cluster of a Spec that all tests use: that of the server whose
// address is in KTXN_KAFKATEST, or else one of this process, which the first call starts
// and [Main] ends. If the cluster does not start, all tests that call Shared fail.
// See [Require] for when the test is skipped.
func Shared(tb testing.TB, spec Spec) *Cluster {
	tb.Helper()
	tier.AsksForKafka(tb)
	if spec == Latest() {
		tier.NeedsTheNode(tb)
	} else {
		tier.NeedsSharedServer(tb)
	}
	spec = requireSpec(tb, spec)
	ctx, cancel := untilTooLate(tb)
	defer cancel()
	c, err := shared.get(ctx, spec)
	stopOnError(ctx, tb, err)
	return c
}

// Own starts a cluster for this test alone, which ends with the test. It first waits in a queue with the
// other tests that own one, so call it after t.Parallel, before setting deadlines, and only once. If the test
// fails, it logs the last lines of the nodes' logs. See [Require] for when the test is skipped.
//
// A test whose parallel subtests use the cluster must not be parallel itself. Its subtests would wait for their turn
// behind parallel tests that wait in the queue, and those would wait for this cluster to end.
func Own(tb testing.TB, spec Spec) *Cluster {
	tb.Helper()
	tier.AsksForKafka(tb)
	tier.NeedsOwnServer(tb)
	spec = requireSpec(tb, spec)
	ctx, cancel := untilTooLate(tb)
	defer cancel()
	leave, err := awaitTurn(ctx, spec.Nodes)
	stopOnError(ctx, tb, err)
	tb.Cleanup(leave)

	starting, stop := context.WithTimeout(ctx, provideTime)
	defer stop()
	c, err := Start(starting, spec)
	stopOnError(ctx, tb, err)
	tb.Cleanup(func() {
		if tb.Failed() {
			for _, n := range c.nodes {
				tb.Log(n.logTail(30))
			}
		}
		c.Close()
	})
	return c
}

// Require skips the test if its tier lets no test start a server of its own. It also skips it if Java or Maven is
// missing, or if go test's default timeout is near. If the environment variable CI is set, those two fail the test
// instead, so that a misconfigured runner cannot pass without a broker.
//
// [Own] does the same. [Shared] does too, but needs only a tier with shared servers. If KTXN_KAFKA_VERSION is set,
// both also skip a test whose Spec names another release, or needs a feature that the chosen one lacks.
func Require(tb testing.TB) {
	tb.Helper()
	tier.AsksForKafka(tb)
	tier.NeedsOwnServer(tb)
	requireTools(tb)
}

func requireTools(tb testing.TB) {
	tb.Helper()
	ctx, cancel := untilTooLate(tb)
	defer cancel()
	stopOnError(ctx, tb, cmp.Or(toolsAvailable(), ctx.Err()))
}

// stopOnError skips or fails the test unless err is nil. ctx is from untilTooLate.
func stopOnError(ctx context.Context, tb testing.TB, err error) {
	tb.Helper()
	if err == nil {
		return
	}
	err = cmp.Or(context.Cause(ctx), err)
	if os.Getenv("CI") == "" && (errors.Is(err, errOutOfTime) || errors.As(err, new(*MissingError))) {
		tb.Skip(err)
	}
	tb.Fatal(err)
}

var toolsAvailable = sync.OnceValue(func() error { return Available(context.Background()) })

// Main wraps a package's tests. The clusters that they share end after the last test, and
// before goleak looks for leaked goroutines:
//
//	func TestMain(m *testing.M) { goleak.VerifyTestMain(kafkatest.Main(m)) }
func Main(m *testing.M) *Suite { return &Suite{tier.Main(m)} }

// Suite runs the tests of a package. See [Main].
type Suite struct{ m *testing.M }

// Run runs the tests, closes the clusters that they shared and returns the exit code.
func (s *Suite) Run() int {
	defer shared.end()
	return s.m.Run()
}

// longSessions has the settings with which a node stays in its cluster through a minute of silence.
const longSessions = "broker.session.timeout.ms=60000\nzookeeper.session.timeout.ms=60000\n"

// startShared starts a cluster whose nodes no test kills or stops. Such a node is silent only if the
// machine is busy, and fencing it would fail every test that creates a topic meanwhile.
func startShared(ctx context.Context, spec Spec) (*Cluster, error) {
	withLongSessions := spec
	withLongSessions.Overrides = longSessions + spec.Overrides
	c, err := Start(ctx, withLongSessions)
	if err != nil {
		return nil, err
	}
	c.spec = spec
	return c, nil
}

// sharedClusters has the clusters that Shared returns.
type sharedClusters struct {
	mu     sync.Mutex // guards bySpec
	bySpec map[Spec]*sharedCluster
}

type sharedCluster struct {
	once    sync.Once
	cluster *Cluster
	release func()
	err     error
}

var shared = &sharedClusters{bySpec: map[Spec]*sharedCluster{}}

func (s *sharedClusters) get(ctx context.Context, spec Spec) (*Cluster, error) {
	s.mu.Lock()
	sc := s.bySpec[spec]
	if sc == nil {
		sc = &sharedCluster{}
		s.bySpec[spec] = sc
	}
	s.mu.Unlock()
	sc.once.Do(func() {
		ctx, cancel := context.WithTimeout(ctx, provideTime)
		defer cancel()
		if addr := os.Getenv(serverEnv); addr != "" {
			sc.cluster, sc.release, sc.err = lease(ctx, addr, spec)
			return
		}
		sc.cluster, sc.err = startShared(ctx, spec)
		if sc.err == nil {
			sc.cluster.shared, sc.release = true, sc.cluster.end
		}
	})
	return sc.cluster, sc.err
}

func (s *sharedClusters) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for spec, sc := range s.bySpec {
		if sc.release != nil {
			sc.release()
		}
		delete(s.bySpec, spec)
	}
}
