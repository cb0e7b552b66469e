package writer_test

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/txn/writer"
)

func TestPartitionersOfKgo(t *testing.T) {
	each(t, map[string]kgo.Partitioner{
		"uniform bytes": kgo.UniformBytesPartitioner(64, true, true, nil), "default": nil,
		"least backup": kgo.LeastBackupPartitioner(), "sticky": kgo.StickyPartitioner(),
		"sticky key": kgo.StickyKeyPartitioner(nil), "round robin": kgo.RoundRobinPartitioner(),
	}, func(t *testing.T, partitioner kgo.Partitioner) {
		r := newRig(t, smallBatches)
		src := r.w.Source(writer.SourceOptions{Partitioner: partitioner})
		for range 3 {
			r.begin()
			p := &promised{r: r}
			for i := range 600 {
				src.Produce(bg, &kgo.Record{Topic: "t", Value: []byte(fmt.Sprint(i))}, p.promise, true)
				if i%50 == 0 {
					synctest.Wait()
				}
			}
			for i := range 10 {
				src.Produce(bg, &kgo.Record{Topic: "t", Key: []byte{byte(i)}, Value: []byte("k")}, p.promise, true)
			}
			r.commit()
			p.require(610, nil)
		}
		for i := range int32(3) {
			require.NotEmpty(t, r.brokers.values("t", i), "partition %d is used", i)
		}
	})
}

// fakePartitioner chooses what it is told to, and notes what it had to choose from.
type fakePartitioner struct {
	choose     func() int
	consistent bool
	offered    []int
}

func (p *fakePartitioner) ForTopic(string) kgo.TopicPartitioner { return p }
func (p *fakePartitioner) RequiresConsistency(*kgo.Record) bool { return p.consistent }
func (p *fakePartitioner) Partition(_ *kgo.Record, n int) int {
	p.offered = append(p.offered, n)
	return p.choose()
}

// Partitions without a leader are not offered, unless there are no others, or the
// record must always go to the same one.
func TestPartitionersAreOfferedPartitionsWithLeaders(t *testing.T) {
	type choice struct {
		leaders    []int32
		consistent bool
		offered    int
		chosen     int32
	}
	each(t, map[string]choice{
		"one has no leader":                       {[]int32{-1, 2, 1}, false, 2, 1},
		"one has no leader, but must be the same": {[]int32{-1, 2, 1}, true, 3, 0},
		"none has a leader":                       {[]int32{-1, -1, -1}, false, 3, 0},
	}, func(t *testing.T, want choice) {
		r := newRig(t)
		r.cluster.set("t", 1, want.leaders...)
		partitioner := &fakePartitioner{choose: func() int { return 0 }, consistent: want.consistent}
		r.begin()
		rc := &kgo.Record{Topic: "t", Value: []byte("v")}
		r.w.Source(writer.SourceOptions{Partitioner: partitioner}).Produce(bg, rc, nil, true)
		require.Equal(t, []int{want.offered}, partitioner.offered)
		require.Equal(t, want.chosen, rc.Partition)
		r.cluster.set("t", 1, 1, 2, 1)
		r.commit()
	})
}

// backupPartitioner notes how many records are buffered for each partition.
type backupPartitioner struct {
	fakePartitioner
	buffered []int64
}

func (p *backupPartitioner) ForTopic(string) kgo.TopicPartitioner { return p }

func (p *backupPartitioner) PartitionByBackup(r *kgo.Record, n int, it kgo.TopicBackupIter) int {
	p.buffered = make([]int64, n)
	for it.Rem() > 0 {
		i, buffered := it.Next()
		p.buffered[i] = buffered
	}
	return int(r.Partition)
}

func TestPartitionersSeeWhatIsBuffered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		writeMarkers := r.session.holdMarkers()
		partitioner := &backupPartitioner{}
		src := r.w.Source(writer.SourceOptions{Partitioner: partitioner})
		r.begin()
		for _, partition := range []int32{0, 2, 2, 0, 2, 1} {
			src.Produce(bg, rec(partition, "v"), nil, true)
		}
		require.Equal(t, []int64{2, 0, 3}, partitioner.buffered)
		writeMarkers()
		r.commit()
		r.begin()
		src.Produce(bg, rec(1, "v"), nil, true)
		require.Equal(t, []int64{0, 0, 0}, partitioner.buffered, "without those of the last transaction")
		r.commit()
	})
}

func TestPartitionerReturnsNoPartition(t *testing.T) {
	each(t, map[string]int{"negative": -1, "the next one": 3, "large": 1 << 30}, func(t *testing.T, i int) {
		r := newRig(t)
		r.begin()
		partitioner := &fakePartitioner{choose: func() int { return i }}
		r.w.Source(writer.SourceOptions{Partitioner: partitioner}).Produce(bg, &kgo.Record{Topic: "t"}, nil, true)
		require.ErrorContains(t, r.session.commit(bg), "of 3 partitions")
		r.abort()
	})
}

// A panic of the partitioner is one of Produce. It fails the transaction, and the writer still works.
func TestPartitionerPanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		src := r.w.Source(writer.SourceOptions{Partitioner: &fakePartitioner{choose: func() int { panic("of the user's") }}})
		r.begin()
		require.PanicsWithValue(t, "of the user's", func() { src.Produce(bg, &kgo.Record{Topic: "t"}, nil, true) })
		require.ErrorContains(t, r.session.commit(bg), "has panicked")
		r.abort()

		r.begin()
		p := r.produce(0, "a")
		r.commit()
		p.require(1, nil)
	})
}
