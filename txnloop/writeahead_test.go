package txnloop_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/tier"
	"github.com/ktxn/ktxn/txnloop"
)

var smallTransactions = []txnloop.Opt{txnloop.MaxRecords(5), txnloop.CommitEvery(0)}

// replicate makes writes take as long as on a replicated cluster. Faults that were injected earlier
// take precedence.
func (p *process) replicate() *process {
	for _, key := range []kmsg.Key{kmsg.Produce, kmsg.TxnOffsetCommit, kmsg.EndTxn} {
		p.net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: 10 * time.Millisecond})
	}
	return p
}

// holdTenth holds the tenth request with a key, by when the loop has seen that commits are slow.
func (p *process) holdTenth(key kmsg.Key) *faultnet.Injection {
	return p.net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Skip: 9, Action: faultnet.DelayRequest})
}

func (k *kit) awaitHeld(held *faultnet.Injection) {
	k.Helper()
	require.NoError(k, held.WaitHits(k.Context(), 1))
	k.pass(200 * time.Millisecond)
}

func TestOutputIsWrittenDuringThePreviousCommit(t *testing.T) {
	on(t, embeddedGroups, 2, func(k *kit) {
		k.produce(100)
		p := k.process()
		held := p.holdTenth(kmsg.EndTxn)
		p.replicate().run(k.source(), k.mirror, smallTransactions...)
		k.awaitHeld(held)
		require.Len(k, k.ids("Ongoing"), 2)
		require.Equal(k, p.net.Requests(int16(kmsg.EndTxn)), p.net.Requests(int16(kmsg.TxnOffsetCommit)), "the next offsets wait")
		held.Release()
		k.finished()
		require.NoError(k, p.stop())
		require.Empty(k, p.failures)
	})
}

func TestFastCommitsAreNotOverlapped(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		k.produce(100)
		p := k.process()
		held := p.holdTenth(kmsg.EndTxn)
		p.run(k.source(), k.mirror, smallTransactions...)
		k.awaitHeld(held)
		require.Len(k, k.ids("Ongoing"), 1)
		held.Release()
		k.finished()
	})
}

func TestASuccessorAbortsBothTransactionsOfADeadMember(t *testing.T) {
	on(t, embeddedGroups, 2, func(k *kit) {
		k.produce(100)
		p := k.process()
		held := p.holdTenth(kmsg.EndTxn)
		p.replicate().run(k.source(), k.mirror, append(smallTransactions, txnloop.HandlerTimeout(5*time.Minute))...)
		k.awaitHeld(held)
		require.Len(k, k.ids("Ongoing"), 2)
		p.net.DownAll()
		k.run(k.mirror)
		k.finished()
	})
}

func TestStopCommitsOutputThatWasWrittenAhead(t *testing.T) {
	on(t, embeddedGroups, 2, func(k *kit) {
		k.produce(100)
		p := k.process()
		held := p.holdTenth(kmsg.EndTxn)
		p.replicate().run(k.source(), k.mirror, smallTransactions...)
		k.awaitHeld(held)
		commits := p.Stats().Transactions
		p.cancel()
		held.Release()
		require.NoError(k, p.wait())
		require.Equal(k, commits+2, p.Stats().Transactions)
		require.Empty(k, k.ids("Ongoing"))
		k.run(k.mirror)
		k.finished()
	})
}

func TestFailuresAroundOutputThatWasWrittenAhead(t *testing.T) {
	faults := map[string]faultnet.Fault{
		"offsets rejected":    {Key: int16(kmsg.TxnOffsetCommit), Action: faultnet.Answer, Code: kerr.UnknownMemberID.Code},
		"commit rejected":     {Key: int16(kmsg.EndTxn), Action: faultnet.Answer, Code: kerr.TransactionAbortable.Code},
		"no response":         {Key: int16(kmsg.EndTxn), Action: faultnet.CutAfter, Times: 3},
		"output rejected":     {Key: int16(kmsg.Produce), Action: faultnet.Answer, Code: kerr.InvalidRecord.Code},
		"output cut off":      {Key: int16(kmsg.Produce), Action: faultnet.CutAfter},
		"output arrives late": {Key: int16(kmsg.Produce), Action: faultnet.CutLate, Delay: time.Second},
	}
	for _, name := range tier.Cells(slices.Sorted(maps.Keys(faults))) {
		for _, concurrency := range []int{1, 4} {
			t.Run(fmt.Sprint(name, ", concurrency ", concurrency), func(t *testing.T) {
				on(t, embeddedGroups, 2, func(k *kit) {
					k.produce(400)
					p, fault := k.process(), faults[name]
					fault.Node, fault.Skip, fault.Delay = faultnet.Any, 9, max(fault.Delay, 20*time.Millisecond)
					injected := p.net.Inject(fault)
					var promises promiseLog
					p.replicate().run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
						<-time.After(3 * time.Millisecond)
						for _, r := range recs {
							tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: r.Value}, promises.expect())
						}
						return nil
					}, slices.Concat(smallTransactions, []txnloop.Opt{txnloop.Concurrency(concurrency)})...)
					k.share = concurrency > 1 // records without a key have no order then
					k.finished()
					require.NoError(k, p.stop())
					require.Positive(k, injected.Hits())
					require.Zero(k, promises.open)
					require.Empty(k, k.ids("Ongoing"))
				})
			})
		}
	}
}

func TestBothTransactionsEndAfterTheirAbortsHaveFailed(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(1)
		p := k.process()
		rejected := p.net.Inject(faultnet.Fault{
			Key: int16(kmsg.TxnOffsetCommit), Node: faultnet.Any, Skip: 9, Action: faultnet.Answer, Code: kerr.UnknownMemberID.Code, Delay: 50 * time.Millisecond,
		})
		outage := p.net.Inject(faultnet.Fault{
			Key: int16(kmsg.EndTxn), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Answer, Code: kerr.CoordinatorLoadInProgress.Code,
			Match: func(faultnet.Request) bool { return rejected.Hits() > 0 },
		})
		p.replicate().run(k.source(), k.mirror, txnloop.CommitEvery(0))
		p.awaitRecords(1)
		for rejected.Hits() == 0 {
			k.produce(1)
			k.pass(5 * time.Millisecond)
		}
		k.eventually("both aborts fail", func() bool { return len(p.failed("abort")) == 2 })
		outage.Remove()
		p.awaitRecords(k.sent)
		require.Empty(k, k.ids("Ongoing"))
		k.finished()
	})
}

// promiseLog counts the promises that have not run.
type promiseLog struct {
	mu   sync.Mutex
	open int
}

func (l *promiseLog) expect() func(*kgo.Record, error) {
	add := func(n int) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.open += n
	}
	add(1)
	return func(*kgo.Record, error) { add(-1) }
}
