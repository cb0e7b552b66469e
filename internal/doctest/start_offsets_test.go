package doctest_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// requireAdvice checks that each of the named pages has code, in backquotes.
func requireAdvice(t *testing.T, code string, names ...string) {
	t.Helper()
	all := pages(t)
	for _, name := range names {
		isAdvised := strings.Contains(all[name], "`"+code+"`") // require.Contains would print the whole page
		require.True(t, isAdvised, "%s advises %s", name, code)
	}
}

// admin returns an admin client, which is closed when the test ends.
func (s *tally) admin() *kadm.Client {
	cl, err := kgo.NewClient(s.cluster.Opts()...)
	require.NoError(s.t, err)
	s.t.Cleanup(cl.Close)
	return kadm.NewClient(cl)
}

func TestANewGroupThatMustNotSkipCountsItsInputAndStopsAtDeletedRecords(t *testing.T) {
	requireAdvice(t, "kgo.ConsumeResetOffset(kgo.NoResetOffset().AtStart())", "docs/reference/state.md", "docs/reference/txnloop.md")
	advised := kgo.ConsumeResetOffset(kgo.NoResetOffset().AtStart())
	withCluster(t, func(t *testing.T, e *env) {
		s := newTally(e)
		s.click(0, "alice", "alice", "bob")
		require.NoError(t, s.loop(s.table(), advised).Run(e.timeout(10*time.Second)))
		require.Equal(t, map[string]int{"alice": 2, "bob": 1}, s.counts())

		s.click(0, "deleted", "bob")
		var logStart kadm.Offsets
		logStart.AddOffset(s.input, 0, 4, -1)
		deleted, err := s.admin().DeleteRecords(t.Context(), logStart)
		require.NoError(t, err)
		require.NoError(t, deleted.Error())
		require.ErrorIs(t, s.loop(s.table(), advised).Run(e.timeout(10*time.Second)), kerr.OffsetOutOfRange)
	}, txntest.SeedTopics(1, "clicks"))
}

func TestAStartTimeSkipsOldRecordsButNoneOfAnAddedPartition(t *testing.T) {
	requireAdvice(t, "kgo.ConsumeStartOffset(kgo.NewOffset().AfterMilli(since.UnixMilli()))", "docs/migrating.md", "docs/reference/txnloop.md")
	withCluster(t, func(t *testing.T, e *env) {
		s := newTally(e)
		since := time.Now()
		advised := kgo.ConsumeStartOffset(kgo.NewOffset().AfterMilli(since.UnixMilli()))
		s.put(&kgo.Record{Topic: s.input, Value: []byte("old"), Timestamp: since.Add(-time.Hour)})
		loop, err := txnloop.New(e.nc, txnloop.ConsumerGroup("copy", []string{s.input}, advised),
			txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil)
				return nil
			}))
		require.NoError(t, err)
		require.NoError(t, loop.Run(e.timeout(10*time.Second)))

		added, err := s.admin().CreatePartitions(t.Context(), 1, s.input)
		require.NoError(t, err)
		require.NoError(t, added.Error())
		s.put(&kgo.Record{Topic: s.input, Partition: 1, Value: []byte("in the added partition")})
		require.NoError(t, loop.Run(e.timeout(10*time.Second)))
		e.requireCommitted("bills", "in the added partition")
	}, txntest.SeedTopics(1, "clicks"))
}
