package writer

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// backlog is a kgo.TopicBackupIter: how many records wait for each partition.
type backlog []int64

func (b *backlog) Rem() int { return len(*b) }

func (b *backlog) Next() (int, int64) {
	last := len(*b) - 1
	waiting := (*b)[last]
	*b = (*b)[:last]
	return last, waiting
}

func chooser(p kgo.Partitioner) func(*kgo.Record, backlog) int {
	tp := p.ForTopic("t").(kgo.TopicBackupPartitioner)
	return func(r *kgo.Record, b backlog) int { return tp.PartitionByBackup(r, len(b), &b) }
}

func TestDefaultPartitionerPlacesKeysAsKgo(t *testing.T) {
	ours, kgos := chooser(DefaultPartitioner()), chooser(kgo.UniformBytesPartitioner(64<<10, true, true, nil))
	for i := range 500 {
		r, b := &kgo.Record{Key: []byte(strconv.Itoa(i))[1:]}, make(backlog, 1+i%37) // the first keys are empty
		require.Equal(t, kgos(r, b), ours(r, b), "key %q", r.Key)
	}
}

func TestDefaultPartitionerMovesOnAfter64KB(t *testing.T) {
	choose, r := chooser(DefaultPartitioner()), &kgo.Record{Value: make([]byte, 10_000)}
	const long = 1 << 60
	got := []int{choose(r, backlog{0, long})}
	for range 7 {
		got = append(got, choose(r, backlog{long, 0}))
	}
	require.Equal(t, []int{0, 0, 0, 0, 0, 0, 1, 1}, got)
	require.Zero(t, choose(r, backlog{0}), "its partition can no longer be chosen")
}

func TestDefaultPartitionerPrefersShortQueues(t *testing.T) {
	chosen := make([]int, 3)
	for range 9000 {
		chosen[preferIdle(&backlog{0, 3, 0})]++
	}
	require.InDeltaSlice(t, []int{4000, 1000, 4000}, chosen, 400) // eight standard deviations
}
