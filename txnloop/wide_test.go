package txnloop_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

const roundTrip = 10 * time.Millisecond

// wideKit has a partition of the output on each broker.
type wideKit struct {
	*kit

	brokers int
}

func onBrokers(t *testing.T, brokers int, test func(wideKit)) {
	t.Helper()
	cluster := []txntest.Opt{txntest.NumBrokers(brokers), txntest.SeedTopics(int32(brokers), "wide")}
	on(t, []setup{{name: "cooperative", cluster: cluster}}, 1, func(k *kit) {
		k.out = "wide"
		for n := range int32(brokers) {
			require.NoError(k, k.embedded.MoveLeader(k.out, n, n))
		}
		test(wideKit{k, brokers})
	})
}

// start runs a loop whose writes take as many round trips as on Kafka, where a leader contacts the coordinator.
// Faults that were injected earlier take precedence.
func (k wideKit) start(p *process, h txnloop.Handler, opts ...txnloop.Opt) *process {
	for key, trips := range map[kmsg.Key]int{
		kmsg.AddPartitionsToTxn: 1, kmsg.Produce: 2, kmsg.TxnOffsetCommit: 2, kmsg.EndTxn: 1, kmsg.DescribeTransactions: 1, kmsg.Metadata: 1, kmsg.ListOffsets: 1,
	} {
		p.net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: time.Duration(trips) * roundTrip})
	}
	return p.run(k.source(), h, append(opts, txnloop.ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner())))...)
}

// broadcast is a handler that writes each number to every partition.
func (k wideKit) broadcast(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
	for _, r := range recs {
		for n := range int32(k.brokers) {
			tx.Produce(ctx, &kgo.Record{Topic: k.out, Partition: n, Value: r.Value}, nil)
		}
	}
	return nil
}

// requireBroadcast waits for the input, and checks that each partition has each number once.
func (k wideKit) requireBroadcast(p *process) {
	k.Helper()
	p.awaitRecords(k.sent)
	require.NoError(k, p.stop())
	var want []int
	for n := range k.sent {
		want = append(want, slices.Repeat([]int{n}, k.brokers)...)
	}
	require.Equal(k, want, slices.Sorted(slices.Values(k.read(k.out))))
	require.Empty(k, k.ids("Ongoing"))
}

// transact has the loop commit n transactions, with pauses in between.
func (k wideKit) transact(p *process, n int) {
	for range n {
		k.produce(1)
		p.awaitRecords(k.sent)
		k.pass(10 * roundTrip)
	}
}

// timeline returns when the requests of transactions were sent, in round trips since the first.
func timeline(log []faultnet.Request) (steps []string) {
	log = slices.DeleteFunc(log, func(r faultnet.Request) bool {
		return !slices.Contains([]kmsg.Key{kmsg.AddPartitionsToTxn, kmsg.Produce, kmsg.TxnOffsetCommit, kmsg.EndTxn}, kmsg.Key(r.Key))
	})
	for _, r := range log {
		steps = append(steps, fmt.Sprint(int(r.At.Sub(log[0].At)/roundTrip), " ", kmsg.NameForKey(r.Key)))
	}
	return slices.Compact(steps)
}

func TestRoundTripsDoNotGrowWithBrokers(t *testing.T) {
	t.Parallel()
	wide := []string{"0 AddPartitionsToTxn", "1 Produce", "1 TxnOffsetCommit", "3 EndTxn"}
	for brokers, want := range map[int][]string{1: {"0 Produce", "2 TxnOffsetCommit", "4 EndTxn"}, 3: wide, 12: wide} {
		t.Run(fmt.Sprint(brokers, " brokers"), func(t *testing.T) {
			onBrokers(t, brokers, func(k wideKit) {
				p := k.start(k.process(), k.broadcast)
				k.transact(p, 4)
				for range 2 { // both IDs
					before := len(p.net.Log())
					k.transact(p, 1)
					require.Equal(k, want, timeline(p.net.Log()[before:]))
					p.mu.Lock()
					took := p.commits[len(p.commits)-1].CommitTime
					p.mu.Unlock()
					require.LessOrEqual(k, took, 5*roundTrip, "nothing precedes the first request")
				}
				k.requireBroadcast(p)
			})
		})
	}
}

// slowProduce is a hook that makes Produce take time.
type slowProduce struct{ k *kit }

func (h slowProduce) OnProduceRecordBuffered(*kgo.Record) { h.k.pass(time.Millisecond) }

func TestOutputSharesOneRegistration(t *testing.T) {
	onBrokers(t, 3, func(k wideKit) {
		p := k.process()
		p.nc = k.client(kgo.Dialer(p.net.Dial), kgo.WithHooks(slowProduce{k.kit}))
		k.start(p, k.broadcast, txnloop.MaxRecords(1), txnloop.CommitEvery(0), txnloop.ProducerOpts(kgo.ProducerLinger(0)))
		k.transact(p, 4)
		before := len(p.net.Log())
		k.produce(5) // all but the first are written ahead
		k.requireBroadcast(p)
		var registered []int
		for _, r := range p.net.Log()[before:] {
			if r.Key == int16(kmsg.AddPartitionsToTxn) {
				req, err := r.Decode()
				require.NoError(k, err)
				registered = append(registered, len(req.(*kmsg.AddPartitionsToTxnRequest).Topics[0].Partitions))
			}
		}
		require.Equal(k, []int{3, 3, 3, 3, 3}, registered)
	})
}

func TestOffsetsOverlapOutputThatIsWrittenAhead(t *testing.T) {
	onBrokers(t, 3, func(k wideKit) {
		k.produce(15)
		p := k.process()
		held := p.net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: 1, Skip: 9, Action: faultnet.DelayRequest})
		k.start(p, k.broadcast, txnloop.MaxRecords(1), txnloop.CommitEvery(0))
		k.awaitHeld(held)
		require.Equal(k, p.net.Requests(int16(kmsg.EndTxn))+1, p.net.Requests(int16(kmsg.TxnOffsetCommit)))
		require.Len(k, k.ids("Ongoing"), 1, "the next output must not overtake this one")
		held.Release()
		k.requireBroadcast(p)
	})
}

func TestBlameWhileOffsetsOverlapOutput(t *testing.T) {
	t.Parallel()
	reject := func(key kmsg.Key, err *kerr.Error, after time.Duration) faultnet.Fault {
		return faultnet.Fault{Key: int16(key), Action: faultnet.Answer, Code: err.Code, Delay: after}
	}
	for name, c := range map[string]struct {
		op     string
		faults []faultnet.Fault // the first is to blame
	}{
		"output, before the offsets": {"produce", []faultnet.Fault{reject(kmsg.Produce, kerr.InvalidRecord, 0)}},
		"output, after the offsets":  {"produce", []faultnet.Fault{reject(kmsg.Produce, kerr.InvalidRecord, 5*roundTrip)}},
		"output, while the offsets are delayed": {"produce", []faultnet.Fault{
			reject(kmsg.Produce, kerr.InvalidRecord, roundTrip), {Key: int16(kmsg.TxnOffsetCommit), Action: faultnet.CutLate, Delay: time.Second},
		}},
		"output, while the offsets wait for a generation": {"produce", []faultnet.Fault{
			reject(kmsg.Produce, kerr.InvalidRecord, roundTrip), reject(kmsg.TxnOffsetCommit, kerr.IllegalGeneration, 0),
		}},
		"output, then the offsets": {"produce", []faultnet.Fault{
			reject(kmsg.Produce, kerr.UnknownTopicOrPartition, roundTrip), reject(kmsg.TxnOffsetCommit, kerr.UnknownMemberID, roundTrip),
		}},
		"offsets, before the output": {"commit", []faultnet.Fault{reject(kmsg.TxnOffsetCommit, kerr.UnknownMemberID, 0)}},
		"offsets, after the output":  {"commit", []faultnet.Fault{reject(kmsg.TxnOffsetCommit, kerr.UnknownMemberID, 5*roundTrip)}},
	} {
		t.Run(name, func(t *testing.T) {
			onBrokers(t, 3, func(k wideKit) {
				p := k.process()
				var injected []*faultnet.Injection
				for _, f := range c.faults {
					f.Node, f.Match = faultnet.Any, func(faultnet.Request) bool { return p.Stats().Records == 4 }
					injected = append(injected, p.net.Inject(f))
				}
				k.transact(k.start(p, k.broadcast, txnloop.ProducerOpts(kgo.UnknownTopicRetries(0))), 4)
				joins := p.net.Requests(int16(kmsg.JoinGroup))
				k.transact(p, 3)
				k.requireBroadcast(p)
				for _, i := range injected {
					require.Equal(k, 1, i.Hits())
				}
				require.Len(k, p.failures, 1)
				require.Equal(k, c.op, p.failures[0].Op)
				require.ErrorIs(k, p.failures[0].Err, kerr.ErrorForCode(c.faults[0].Code))
				require.Equal(k, joins, p.net.Requests(int16(kmsg.JoinGroup)))
			})
		})
	}
}

func TestAbortStopsTheOffsets(t *testing.T) {
	onBrokers(t, 3, func(k wideKit) {
		p := k.process()
		isFifth := func(faultnet.Request) bool { return p.Stats().Records == 4 }
		p.net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Match: isFifth, Action: faultnet.Answer, Code: kerr.InvalidRecord.Code, Delay: roundTrip})
		stale := p.net.Inject(faultnet.Fault{Key: int16(kmsg.TxnOffsetCommit), Node: faultnet.Any, Match: isFifth, Action: faultnet.Answer, Code: kerr.IllegalGeneration.Code})
		k.transact(k.start(p, func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if stale.Hits() > 0 {
				return k.mirror(ctx, tx, recs) // one leader, so this commit has no early offsets of its own
			}
			return k.broadcast(ctx, tx, recs)
		}), 5)
		require.NoError(k, p.stop())
		require.Equal(k, 1, stale.Hits())
		require.Len(k, p.failures, 1)
		require.EqualValues(k, 5, k.committed(0))
	})
}
