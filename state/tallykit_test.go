package state_test

import (
	"context"
	"strconv"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

// tally is a service that counts the records of each key.
type tally struct {
	*bubble.Env

	group, input, changelog string
	// callTime is how long the handler takes for a record with the value "slow".
	callTime time.Duration
}

func newTally(e *bubble.Env) *tally {
	return &tally{Env: e, group: "tally", input: "clicks", changelog: "click-counts"}
}

func (s *tally) table(opts ...state.Opt) *state.Table[int] {
	counts := state.NewTable(s.changelog, state.JSON[int](), opts...)
	require.NoError(s.T, counts.CreateChangelog(s.T.Context(), s.Client, s.input))
	return counts
}

func (s *tally) loop(counts *state.Table[int], consumerOpts ...kgo.Opt) *txnloop.Loop {
	count := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		if string(r.Value) == "slow" && !wait.Sleep(ctx, s.callTime) {
			return ctx.Err()
		}
		n, _, err := counts.Get(tx, r)
		if err != nil {
			return err
		}
		return counts.Set(tx, r, n+1)
	}
	source := txnloop.ConsumerGroup(s.group, []string{s.input}, consumerOpts...)
	loop, err := txnloop.New(s.Client, source, txnloop.Each(count), counts.Opt())
	require.NoError(s.T, err)
	return loop
}

// run lets one process work until it has nothing left to do.
func (s *tally) run(opts ...state.Opt) error {
	return s.loop(s.table(opts...)).Run(s.Within(20 * time.Second))
}

// rebuild counts the input again, with a new group and a new changelog.
func (s *tally) rebuild() {
	s.group += "-2"
	s.changelog += "-2"
	require.NoError(s.T, s.run())
}

// put writes records to the partitions that they name.
func (s *tally) put(records ...*kgo.Record) {
	cl := s.Kgo(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer cl.Close()
	require.NoError(s.T, cl.ProduceSync(s.T.Context(), records...).FirstErr())
}

// click writes a record for each key to a partition of the input.
func (s *tally) click(partition int32, keys ...string) {
	var records []*kgo.Record
	for _, key := range keys {
		records = append(records, &kgo.Record{Topic: s.input, Partition: partition, Key: []byte(key)})
	}
	s.put(records...)
}

func (s *tally) recordsOf(topic string) []*kgo.Record {
	records, err := s.Cluster.ReadCommitted(s.T.Context(), topic)
	require.NoError(s.T, err)
	return records
}

// counts reads the changelog with another client.
func (s *tally) counts() map[string]int {
	counts := make(map[string]int)
	for _, r := range s.recordsOf(s.changelog) {
		n, err := strconv.Atoi(string(r.Value))
		require.NoError(s.T, err)
		counts[string(r.Key)] = n
	}
	return counts
}

func (s *tally) admin() *kadm.Client { return kadm.NewClient(s.Kgo()) }

func (s *tally) commitOffset(at int64, metadata string) {
	var offsets kadm.Offsets
	offsets.Add(kadm.Offset{Topic: s.input, At: at, LeaderEpoch: -1, Metadata: metadata})
	require.NoError(s.T, kadm.NewClient(s.Client.KgoClient()).CommitAllOffsets(s.T.Context(), s.group, offsets))
}

// resetOffset does what kafka-consumer-groups.sh does, which never goes beyond the end of the partition.
func (s *tally) resetOffset(to int64) { s.commitOffset(min(to, s.inputEnd()), "") }

func (s *tally) inputEnd() int64 { return int64(len(s.recordsOf(s.input))) }

// holdRestores makes restores last until release, by an open transaction in each partition of the changelog.
func (s *tally) holdRestores(partitions int32) (release func()) {
	session := s.Initialized("holder", txnsession.TransactionTimeout(15*time.Minute))
	p, err := producer.For(session, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(s.T, err)
	require.NoError(s.T, session.Begin(s.T.Context()))
	for i := range partitions {
		held := &kgo.Record{Topic: s.changelog, Partition: i, Key: []byte("held")}
		require.NoError(s.T, p.ProduceSync(s.T.Context(), held).FirstErr())
	}
	return func() { require.NoError(s.T, session.Abort(s.T.Context())) }
}
