//go:build interop

package interop_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/txnloop"
)

const (
	kip848       = "consumer:group.protocol=consumer"
	assignor     = "consumer:partition.assignment.strategy="
	javaAssignor = assignor + "org.apache.kafka.clients.consumer."
	partitioner  = "producer:partitioner="
)

// pairings has each row for Java and librdkafka in the tables of balancers and partitioners in docs/migrating.md.
var pairings = map[string]pairing{
	"java defaults":          {"java", nil, "range", ""},
	"java round robin":       {"java", []string{javaAssignor + "RoundRobinAssignor"}, "round robin", ""},
	"java sticky":            {"java", []string{javaAssignor + "StickyAssignor"}, "sticky", ""},
	"java cooperative":       {"java", []string{javaAssignor + "CooperativeStickyAssignor"}, "", ""},
	"java KIP-848":           {"java", []string{kip848}, "server side", ""},
	"librdkafka defaults":    {"librdkafka", nil, "range", "crc32"},
	"librdkafka round robin": {"librdkafka", []string{assignor + "roundrobin", partitioner + "fnv1a_random"}, "round robin", "fnv1a"},
	"librdkafka cooperative": {"librdkafka", []string{assignor + "cooperative-sticky", partitioner + "murmur2_random"}, "", ""},
	"librdkafka KIP-848":     {"librdkafka", []string{kip848, partitioner + "murmur2"}, "server side", "murmur2"},
}

func TestOtherClientsShareAGroupWithALoopAndReadEachOutputOnce(t *testing.T) {
	c := startKafka(t)
	programs := buildPrograms(t, c)
	for name, p := range pairings {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newScene(t, c, programs, p)
			readers := []*process{s.startReader("java"), s.startReader("librdkafka")}
			s.runFaults()
			s.requireAbortedOutputOfBoth()
			s.requireKeysOnOnePartition()
			s.requireExact("the log", testkit.Values(s.committed())) // so that a reader is not blamed for a member's fault

			// A duplicate would come before the last record of its partition.
			for partition := range int32(partitions) {
				require.NoError(t, s.cl.ProduceSync(t.Context(), &kgo.Record{Topic: s.output, Partition: partition, Value: []byte("end")}).FirstErr())
			}
			for _, r := range readers {
				s.await(r.name+" is at the end", func() bool { return r.count("end") >= partitions })
				s.requireExact(r.name, slices.DeleteFunc(r.lines(), func(line string) bool { return line == "end" }))
			}
			t.Logf("%d inputs", s.sent)
		})
	}
}

// runFaults leaves a group that has committed all of its input. In a classic group, the older member assigns the
// partitions, so each client does that at some time.
func (s *scene) runFaults() {
	other := s.startOther()
	s.awaitCommits(other)
	loop := s.startLoop()
	s.awaitCommits(loop, other)

	s.t.Log("each member aborts")
	s.feedUntil(loop, "abort", "aborted")
	s.feedUntil(other, "abort", "aborted")
	s.awaitCommits(loop, other)

	s.t.Log("the loop is killed, and the other client takes over when the loop's transaction has timed out")
	s.feedUntil(loop, "halt after offsets", "halted")
	loop.kill()
	s.awaitNoLag()
	loop = s.startLoop()
	s.awaitCommits(loop, other)

	s.t.Log("the other client stalls until the loop has processed its records, and then tries to commit them")
	s.feedUntil(other, "halt after output", "halted")
	require.NoError(s.t, child.Freeze(other.cmd.Process))
	s.awaitNoLag()
	require.NoError(s.t, child.Resume(other.cmd.Process))
	s.feedUntil(other, "continue", "aborted")
	s.awaitCommits(other, loop)

	s.t.Log("the other client is killed, and the loop takes over")
	s.feedUntil(other, "halt after offsets", "halted")
	other.kill()
	s.abortOthersTransaction()
	s.awaitNoLag()
	other = s.startOther()
	s.awaitCommits(other, loop)

	s.t.Log("both are killed in a transaction, and restarted immediately")
	s.feedUntil(loop, "halt after output", "halted")
	s.feedUntil(other, "halt after output", "halted")
	loop.kill()
	other.kill()
	loop, other = s.startLoop(), s.startOther()
	s.awaitCommits(loop, other)
	s.awaitNoLag()
}

// requireAbortedOutputOfBoth shows that the faults have left records which the readers had to skip.
func (s *scene) requireAbortedOutputOfBoth() {
	require.NoError(s.t, readback.AwaitEnded(s.t.Context(), s.cluster.Opts(), s.output))
	all, err := readback.All(s.t.Context(), s.cluster.Opts(), s.output)
	require.NoError(s.t, err)
	aborted := s.countByAuthor(all)
	for author, committed := range s.countByAuthor(s.committed()) {
		aborted[author] -= committed
	}
	// The loop has an abort and two kills, and the other client also a stall.
	require.GreaterOrEqual(s.t, aborted["loop"], 3)
	require.GreaterOrEqual(s.t, aborted[s.client], 4)
}

func (s *scene) countByAuthor(records []*kgo.Record) map[string]int {
	counts := make(map[string]int)
	for _, r := range records {
		_, author := s.parse(string(r.Value))
		counts[author]++
	}
	return counts
}

func (s *scene) committed() []*kgo.Record {
	records, err := readback.Committed(s.t.Context(), s.cluster.Opts(), s.output)
	require.NoError(s.t, err)
	return records
}

// requireKeysOnOnePartition checks that the loop's partitioner matches the other client's.
func (s *scene) requireKeysOnOnePartition() {
	first := make(map[string]*kgo.Record)
	writtenByBoth := make(map[string]bool)
	for _, r := range s.committed() {
		key := string(r.Key)
		if first[key] == nil {
			first[key] = r
		}
		require.Equal(s.t, first[key].Partition, r.Partition, "the partition of %s", key)
		if len(s.countByAuthor([]*kgo.Record{first[key], r})) == 2 {
			writtenByBoth[key] = true
		}
	}
	require.Greater(s.t, len(writtenByBoth), keys/6, "too few keys to compare the partitioners")
}

func TestOtherClientsRepeatOutputThatWasCommittedPastAGap(t *testing.T) {
	c := startKafka(t)
	programs := buildPrograms(t, c)
	for client := range programs {
		t.Run(client, func(t *testing.T) {
			s := newScene(t, c, programs, pairing{client: client})
			s.feed()
			s.feed() // input 6 follows input 0 in partition 0
			copyAllBut0 := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				if string(r.Value) == "0" {
					return txnloop.Retriable(errors.New("input 0 is the gap"))
				}
				tx.Produce(ctx, copyOf(r, s.output), nil)
				return nil
			})
			loop, err := txnloop.New(s.nc, txnloop.ConsumerGroup(s.group, []string{s.input}), copyAllBut0,
				txnloop.Concurrency(4), txnloop.CommitPastGaps())
			require.NoError(t, err)
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			stopped := make(chan error, 1)
			go func() { stopped <- loop.Run(ctx) }()
			s.await("the loop has committed past the gap", func() bool { return len(s.committed()) == s.sent-1 })
			stop()
			require.NoError(t, <-stopped)

			s.startOther()
			s.awaitNoLag()
			values := testkit.Values(s.committed())
			require.Subset(t, values, []string{"6 loop", "6 " + client})
			require.Len(t, values, s.sent+1)
		})
	}
}
