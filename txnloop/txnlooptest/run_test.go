package txnlooptest_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var errBad = errors.New("a bad record")

var mirror = txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	if string(r.Value) == "bad" {
		return errBad
	}
	tx.Produce(ctx, &kgo.Record{Topic: "out", Value: r.Value}, nil)
	return nil
})

func input(values ...string) (recs []*kgo.Record) {
	for _, v := range values {
		recs = append(recs, &kgo.Record{Topic: "in", Value: []byte(v)})
	}
	return recs
}

func newCluster(t *testing.T, partitions int32) *txntest.Cluster {
	return txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(partitions, "in", "out", "letters"))
}

func read(t *testing.T, cluster *txntest.Cluster, topic string) (values []string) {
	recs, err := cluster.ReadCommitted(t.Context(), topic)
	require.NoError(t, err)
	for _, r := range recs {
		values = append(values, string(r.Value))
	}
	return values
}

func TestEachRunProcessesOnlyItsInput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 3)
		var want []string
		for i := range 5 {
			values := []string{fmt.Sprint("a", i), fmt.Sprint("b", i)}
			require.NoError(t, txnlooptest.Run(t.Context(), cluster, mirror, input(values...), txnloop.MaxRecords(1), txnloop.CommitEvery(0)))
			want = append(want, values...)
			require.ElementsMatch(t, want, read(t, cluster, "out"))
		}
	})
}

func TestFailingRecordIsAnErrorOrADeadLetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, recs := newCluster(t, 1), input("bad", "good")
		err := txnlooptest.Run(t.Context(), cluster, mirror, recs)
		require.ErrorIs(t, err, errBad)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, txnlooptest.Run(t.Context(), cluster, mirror, recs, txnloop.ProbeAhead(), txnloop.RetryFor(0)), "no DeadLetters")
		require.NoError(t, txnlooptest.Run(t.Context(), cluster, mirror, recs, txnloop.ProbeAhead(), txnloop.RetryFor(0), txnloop.DeadLetters("letters")))
		require.Equal(t, []string{"bad"}, read(t, cluster, "letters"))
		require.Equal(t, []string{"good"}, read(t, cluster, "out"))
	})
}

func TestInputThatCannotBeWrittenIsAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t, 1)
		require.ErrorContains(t, txnlooptest.Run(t.Context(), cluster, mirror, nil), "records")
		require.ErrorIs(t, txnlooptest.Run(t.Context(), cluster, mirror, []*kgo.Record{{Topic: "missing"}}), kerr.UnknownTopicOrPartition)
		cluster.Inject(txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Times: -1, Action: txntest.CutBefore})
		require.ErrorContains(t, txnlooptest.Run(t.Context(), cluster, mirror, input("a")), "writing the input")
	})
}
