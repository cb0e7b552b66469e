package writer_test

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/txn/writer"
)

// sift begins a transaction, and returns the result of each record.
func (r *rig) sift(records ...*kgo.Record) []error {
	r.begin()
	defer r.w.Sift()()
	errs := make([]error, len(records))
	for i, record := range records {
		r.src.Produce(bg, record, func(_ *kgo.Record, err error) { errs[i] = err }, true)
	}
	require.NoError(r.t, r.src.Flush(bg))
	return errs
}

func TestSiftWritesEachKeyUpToItsFirstRejectedRecord(t *testing.T) {
	rng := testkit.Rand(t)
	for range 100 {
		synctest.Test(t, func(t *testing.T) {
			unit := 100 << rng.IntN(8) // large batches are finished by workers
			r := newRig(t, func(_ *rig, o *writer.Options) {
				o.BatchMaxBytes = func(string) int32 { return int32(8 * unit) }
				o.MaxBufferedBytes, o.MaxInflight = int64(30*unit), 5
			})
			r.brokers.delay = time.Duration(rng.IntN(2)) * time.Millisecond
			want := make([][]string, 3)
			for p := range want {
				r.brokers.log("t", int32(p)).maxSize = 4 * unit
			}
			for range 2 { // the second transaction continues the sequence numbers
				var records []*kgo.Record
				var isBad []bool
				for i := range 80 {
					key, defect := rng.Int32N(20), rng.IntN(30)
					record := rec(key%3, fmt.Sprint(i, strings.Repeat(".", rng.IntN(unit))))
					switch record.Key = fmt.Append(nil, key); defect {
					case 0, 1, 2: // too large for the broker, a batch, or the buffer
						record.Value = make([]byte, []int{5, 9, 31}[defect]*unit)
					case 3, 4:
						record.Partition = []int32{-1, 7}[defect-3]
					}
					records, isBad = append(records, record), append(isBad, defect <= 4)
				}
				isHeld := make(map[string]bool)
				for i, err := range r.sift(records...) {
					switch record := records[i]; {
					case isHeld[string(record.Key)]:
						require.True(t, writer.Dropped(err) || isBad[i] && err != nil, "record %d: %v", i, err)
					case isBad[i]:
						require.Error(t, err)
						require.False(t, writer.Dropped(err), "record %d", i)
						isHeld[string(record.Key)] = true
					default:
						require.NoError(t, err)
						want[record.Partition] = append(want[record.Partition], string(record.Value))
					}
				}
				r.commit()
			}
			for p := range want {
				require.Equal(t, want[p], r.brokers.values("t", int32(p)))
			}
		})
	}
}

func TestSiftSendsNamedRecordsAgainAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, func(_ *rig, o *writer.Options) { o.Linger = time.Second })
		r.brokers.first(1, reply{code: kerr.InvalidRecord.Code, edit: func(resp *kmsg.ProduceResponse) {
			resp.Topics[0].Partitions[0].ErrorRecords = []kmsg.ProduceResponseTopicPartitionErrorRecord{
				{RelativeOffset: 3}, {RelativeOffset: 2}, {RelativeOffset: -1}, {RelativeOffset: 99},
			}
		}})
		require.Equal(t, make([]error, 5), r.sift(rec(0, "a"), rec(0, "b"), rec(0, "c"), rec(0, "d"), rec(0, "e")))
		r.commit()
		require.Equal(t, []string{"a", "b", "c", "d", "e"}, r.brokers.values("t", 0))
		require.Len(t, r.brokers.sent(), 5, "abcde, ab, c, d, e")
	})
}

func TestSiftFailsTheTransactionIfTheRecordMayBeWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		replies := make(chan *reply, 2)
		replies <- &reply{append: true, err: io.ErrUnexpectedEOF}
		replies <- &reply{code: kerr.InvalidTimestamp.Code}
		close(replies)
		r.brokers.set(func(int32, int, *kmsg.ProduceRequest) *reply { return <-replies })
		r.sift(rec(0, "a"))
		require.ErrorIs(t, r.session.commit(bg), kerr.InvalidTimestamp)
		r.abort()
	})
}

func TestSiftWaitsForAPartitionThatWasJustAdded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		time.AfterFunc(300*time.Millisecond, func() { r.cluster.set("t", 1, 1, 2, 1, 1) })
		first, second := rec(7, "a"), rec(0, "b")
		first.Key, second.Key = []byte("k"), []byte("k")
		errs := r.sift(rec(3, "new"), first, second)
		r.commit()
		require.NoError(t, errs[0])
		require.True(t, writer.IsNoPartition(errs[1]))
		require.True(t, writer.Dropped(errs[2]))
	})
}
