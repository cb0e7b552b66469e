package producer_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// panicker is a partitioner and record hook, one of which panics for a record with the value "bad".
type panicker struct{ in string }

func (p panicker) check(where string, r *kgo.Record) {
	if p.in == where && string(r.Value) == "bad" {
		panic("bug")
	}
}

func (p panicker) ForTopic(string) kgo.TopicPartitioner              { return p }
func (panicker) RequiresConsistency(*kgo.Record) bool                { return true }
func (p panicker) OnProduceRecordBuffered(r *kgo.Record)             { p.check("buffered hook", r) }
func (p panicker) OnProduceRecordPartitioned(r *kgo.Record, _ int32) { p.check("partitioned hook", r) }

func (p panicker) Partition(r *kgo.Record, _ int) int {
	p.check("partitioner", r)
	return 0
}

func TestPanicFailsItsRecordAndLeavesTheSessionUsable(t *testing.T) {
	for _, where := range []string{"partitioner", "buffered hook", "partitioned hook"} {
		t.Run(where, func(t *testing.T) {
			inBubble(t, func(t *testing.T, k *kit) {
				k.nc = k.client(kgo.WithHooks(panicker{where}))
				s, p := k.start(kgo.RecordPartitioner(panicker{where}), kgo.MaxBufferedRecords(2))
				k.write(p, k.rec(0, "before"))

				var out promised
				for _, produce := range []func(){
					func() { p.Produce(k.Ctx(), k.rec(0, "bad"), out.promise) },
					func() { p.TryProduce(k.Ctx(), k.rec(0, "bad"), nil) },
					func() { p.ProduceSync(k.Ctx(), k.rec(0, "good"), k.rec(0, "bad")) },
				} {
					require.NoError(t, s.Begin(k.Ctx()))
					require.PanicsWithValue(t, "bug", produce)
					err := s.Commit(k.Ctx())
					require.ErrorContains(t, err, "has panicked")
					require.True(t, txnsession.IsAbortable(err), "%v", err)
					require.NoError(t, s.Abort(k.Ctx()))
					require.Zero(t, p.BufferedProduceRecords())
				}
				require.Len(t, out.errs, 1)
				require.ErrorContains(t, out.errs[0], "has panicked")

				k.write(p, k.rec(0, "after"))
				require.Equal(t, []string{"before", "after"}, k.committed()[0])
			})
		})
	}
}

// The first records of a topic are partitioned in the background, where nobody could recover.
func TestPanicAfterProduceHasReturnedIsLogged(t *testing.T) {
	for _, where := range []string{"partitioner", "partitioned hook"} {
		t.Run(where, func(t *testing.T) {
			inBubble(t, func(t *testing.T, k *kit) {
				log := k.logging(kgo.WithHooks(panicker{where}))
				s, p := k.start(kgo.RecordPartitioner(panicker{where}))
				require.NoError(t, s.Begin(k.Ctx()))
				require.ErrorContains(t, p.ProduceSync(k.Ctx(), k.rec(0, "bad")).FirstErr(), "has panicked")
				require.NoError(t, s.Abort(k.Ctx()))
				require.Len(t, log.Lines("panicker.check"), 1, "the log has the stack")

				k.write(p, k.rec(0, "after"))
				require.Equal(t, []string{"after"}, k.committed()[0])
			})
		})
	}
}
