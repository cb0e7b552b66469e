//go:build interop

package interop_test

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

const (
	partitions = 6
	// keys is a multiple of partitions, so that the inputs of a key are all in one partition.
	keys              = 10 * partitions
	sessionTimeout    = 6 * time.Second
	heartbeatInterval = 500 * time.Millisecond
	// patience bounds each wait. It is less than the other client's transaction timeout, which ends no wait.
	patience = 2 * time.Minute
)

func startKafka(t *testing.T) *kafkatest.Cluster {
	spec := kafkatest.Latest()
	spec.Overrides = fmt.Sprintf("group.consumer.session.timeout.ms=%d\ngroup.consumer.heartbeat.interval.ms=%d",
		sessionTimeout.Milliseconds(), heartbeatInterval.Milliseconds())
	return kafkatest.Shared(t, spec)
}

// pairing is another client's configuration, and the loop's options that match it.
type pairing struct {
	client           string
	settings         []string
	balancer, hasher string
}

// scene is a group whose members copy numbers from one topic to another.
type scene struct {
	pairing
	t                    *testing.T
	cluster              *kafkatest.Cluster
	programs             map[string][]string
	cl                   *kgo.Client
	nc                   *netclient.Client
	group, input, output string
	sent                 int // the inputs are 0 to sent-1, with equally many in each partition
}

func newScene(t *testing.T, c *kafkatest.Cluster, programs map[string][]string, p pairing) *scene {
	s := &scene{
		pairing: p, t: t, cluster: c, programs: programs,
		group: kafkatest.UniqueID(t), input: kafkatest.Topic(t, c, partitions), output: kafkatest.Topic(t, c, partitions),
	}
	var err error
	s.cl, err = kgo.NewClient(append(c.Opts(), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(t, err)
	t.Cleanup(s.cl.Close)
	s.nc, err = netclient.New(c.Opts()...)
	require.NoError(t, err)
	t.Cleanup(s.nc.Close)
	return s
}

func (s *scene) brokers() string { return strings.Join(s.cluster.Seeds(), ",") }

func consumerSettings(group string) []string {
	return []string{
		"consumer:group.id=" + group, "consumer:isolation.level=read_committed",
		"consumer:enable.auto.commit=false", "consumer:auto.offset.reset=earliest",
	}
}

func (s *scene) startReader(client string) *process {
	return startProcess(s.t, client+"'s reader",
		slices.Concat(s.programs[client], []string{"read", s.brokers(), s.output}, consumerSettings(kafkatest.UniqueID(s.t))))
}

// startOther starts the member that is not a loop.
func (s *scene) startOther() *process {
	command := slices.Concat(s.programs[s.client], []string{"copy", s.brokers(), s.input, s.output}, consumerSettings(s.group), s.settings,
		[]string{"producer:transactional.id=" + s.group + "-0", "producer:transaction.timeout.ms=600000"})
	if !slices.Contains(s.settings, kip848) { // there, the broker has these settings
		command = append(command, fmt.Sprint("consumer:session.timeout.ms=", sessionTimeout.Milliseconds()),
			fmt.Sprint("consumer:heartbeat.interval.ms=", heartbeatInterval.Milliseconds()))
	}
	return startProcess(s.t, s.client, command)
}

func (s *scene) startLoop() *process {
	self, err := os.Executable()
	require.NoError(s.t, err)
	return startProcess(s.t, "the loop", []string{self, "copy", s.brokers(), s.input, s.output, s.group, s.balancer, s.hasher})
}

// feed writes one input to each partition.
func (s *scene) feed() {
	var records []*kgo.Record
	for p := range int32(partitions) {
		records = append(records, &kgo.Record{Topic: s.input, Partition: p, Key: fmt.Append(nil, "key-", s.sent%keys), Value: []byte(strconv.Itoa(s.sent))})
		s.sent++
	}
	require.NoError(s.t, s.cl.ProduceSync(s.t.Context(), records...).FirstErr())
}

func (s *scene) await(what string, isDone func() bool) {
	for began := time.Now(); !isDone(); <-time.After(200 * time.Millisecond) {
		require.False(s.t, s.t.Failed(), "while waiting until %s", what)
		require.Less(s.t, time.Since(began), patience, "waiting until %s", what)
	}
}

// feedUntil sends a command, if there is one, and writes input until the process prints the line once more.
func (s *scene) feedUntil(p *process, command, line string) {
	before := p.count(line)
	if command != "" {
		p.tell(command)
	}
	s.await(p.name+" has "+line, func() bool { s.feed(); return p.count(line) > before })
}

func (s *scene) awaitCommits(members ...*process) {
	for _, p := range members {
		s.feedUntil(p, "", "committed")
	}
}

// awaitNoLag writes to each partition, and waits until the group has committed all of the input.
func (s *scene) awaitNoLag() {
	s.feed()
	s.await("the group has no lag", func() bool {
		offsets, err := kadm.NewClient(s.cl).FetchOffsets(s.t.Context(), s.group)
		require.NoError(s.t, err)
		committed := 0
		offsets.Each(func(o kadm.OffsetResponse) { committed += int(max(o.At, 0)) })
		return committed == s.sent
	})
}

// abortOthersTransaction takes the step that docs/migrating.md advises after an old process was killed.
func (s *scene) abortOthersTransaction() {
	committer, err := txnsession.NewCommitter(s.nc)
	require.NoError(s.t, err)
	left, err := committer.Leftovers(s.t.Context(), s.group+"-")
	require.NoError(s.t, err)
	require.Len(s.t, left, 1)
	require.NoError(s.t, committer.AbortLeftovers(s.t.Context(), left).FirstErr())
}

// parse splits the value of an output.
func (s *scene) parse(value string) (input int, author string) {
	_, err := fmt.Sscan(value, &input, &author)
	require.NoError(s.t, err, "output %q", value)
	return input, author
}

// requireExact checks that the values have each input once, in the order of its key.
func (s *scene) requireExact(reader string, values []string) {
	want, got := make([][]int, keys), make([][]int, keys)
	for n := range s.sent {
		want[n%keys] = append(want[n%keys], n)
	}
	withAuthors := make([][]string, keys)
	for _, value := range values {
		n, _ := s.parse(value)
		got[n%keys] = append(got[n%keys], n)
		withAuthors[n%keys] = append(withAuthors[n%keys], value)
	}
	for key := range keys {
		require.Equal(s.t, want[key], got[key], "%s, key %d: %q", reader, key, withAuthors[key])
	}
}
