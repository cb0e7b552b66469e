package calltest_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

// scene is the cluster of a seed that has several processes, and the story of what they did.
type scene struct {
	*testing.T
	*dice
	cluster *txntest.Cluster
	dial    faultnet.DialFunc

	mu        sync.Mutex
	processes []*process
	story     []string
}

func newScene(t *testing.T, d *dice, opts ...txntest.Opt) *scene {
	t.Helper()
	s := &scene{T: t, dice: d, cluster: txntest.NewCluster(t, append(opts, txntest.InMemory())...)}
	s.dial = testkit.DialerOf(t, s.cluster.Opts())
	t.Cleanup(s.printStory)
	return s
}

// tell adds a line to the story.
func (s *scene) tell(line string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.story = append(s.story, time.Now().UTC().Format(clockFormat)+" "+line)
}

func (s *scene) printStory() {
	if !s.Failed() || !testkit.IsRepeated() {
		return
	}
	for _, line := range s.story {
		fmt.Fprintln(s.Output(), line)
	}
	for _, p := range s.processes {
		for _, line := range p.log.all() {
			fmt.Fprintln(s.Output(), p.name, "logged", line)
		}
	}
}

// committedValues returns how often a read_committed consumer sees each value.
func (s *scene) committedValues(topics ...string) map[string]int {
	testkit.Pause(time.Second) // for the markers
	counts := make(map[string]int)
	for _, topic := range topics {
		records, err := s.cluster.ReadCommitted(s.Context(), topic)
		require.NoError(s, err)
		for _, r := range records {
			counts[string(r.Value)]++
		}
	}
	return counts
}

// process is a netclient with a log and a network of its own. Once it is dead, none of its requests arrives.
type process struct {
	scene  *scene
	name   string
	client *netclient.Client
	log    *logbook
	net    *faultnet.Net

	allowedWarning string // the beginning of a message that checkIsQuiet accepts once, or empty

	life    context.Context
	die     context.CancelFunc
	closers []func(context.Context) error
	exited  sync.Once
}

func (s *scene) newProcess(role string) *process {
	p := &process{scene: s, log: new(logbook), net: faultnet.New(faultnet.WithDialer(s.dial))}
	p.life, p.die = context.WithCancel(context.Background())
	p.inject(faultnet.CutBefore, p.isDead)
	var err error
	p.client, err = s.cluster.NewClient(kgo.WithLogger(&p.log.logger), kgo.Dialer(p.net.Dial))
	require.NoError(s, err)
	s.Cleanup(p.kill)

	s.mu.Lock()
	defer s.mu.Unlock()
	p.name = fmt.Sprint(role, " ", len(s.processes))
	s.processes = append(s.processes, p)
	return p
}

func (p *process) inject(action faultnet.Action, applies func() bool) {
	p.net.Inject(faultnet.Fault{
		Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: action,
		Match: func(faultnet.Request) bool { return applies() },
	})
}

func (p *process) isDead() bool { return p.life.Err() != nil }

// dieAtRequest makes the process die just before or after the broker gets its nth request from now.
func (p *process) dieAtRequest(n int, cut faultnet.Action) {
	var sent atomic.Int64
	p.inject(cut, func() bool {
		if sent.Add(1) == int64(n) {
			p.die()
		}
		return p.scene.seen.note("a process died in a request", p.isDead())
	})
}

// kill ends the process as SIGKILL would, and frees what it has opened.
func (p *process) kill() {
	p.exited.Do(func() {
		p.die()
		p.client.Close()
		for _, closeOne := range slices.Backward(p.closers) {
			_ = closeOne(p.life) // nothing reaches a broker
		}
		p.net.Close()
	})
}

// within returns a context that is also done when the process dies.
func (p *process) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(p.life, d)
	p.scene.Cleanup(cancel)
	return ctx
}

// did adds a call and its error to the story, and reports whether the call has succeeded.
func (p *process) did(what string, err error) bool {
	p.scene.tell(fmt.Sprint(p.name, ": ", what, ": ", err))
	return err == nil
}

func (p *process) hasLogged(text string) bool { return len(p.log.containing(text)) > 0 }
