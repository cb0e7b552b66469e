package main

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestFailedCommitIsRedoneOnce(t *testing.T) {
	for name, c := range map[string]struct {
		key  kmsg.Key
		code *kerr.Error
	}{
		"a bill is rejected":       {kmsg.Produce, kerr.InvalidRecord},
		"the offsets are rejected": {kmsg.TxnOffsetCommit, kerr.IllegalGeneration},
		"the commit is rejected":   {kmsg.EndTxn, kerr.TransactionAbortable},
	} {
		t.Run(name, func(t *testing.T) {
			withEnv(t, func(t *testing.T, e *env) {
				e.order(8)
				e.inject(c.key, txntest.Fault{Action: txntest.Answer, Code: c.code.Code})
				w := e.start("biller", billOrder)
				bubble.Pass(2 * moment)
				e.order(8)
				bubble.Pass(moment)
				require.NoError(t, w.stop())
				e.requireOneBillEach()
				require.Greater(t, int(w.calls.Load()), len(e.orders))
				if c.key == kmsg.EndTxn {
					all, err := readback.All(t.Context(), e.Opts(), "bills")
					require.NoError(t, err)
					require.Greater(t, len(all), len(e.orders), "what a consumer without read_committed sees")
				}
			})
		})
	}
}

// docs/recipes/consumer-group.md advises a supervisor that restarts the worker.
func TestWorkerExitsAfterAnInconclusiveCommitResponseAndItsSuccessorBillsOnce(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		e.order(8)
		e.inject(kmsg.EndTxn, txntest.Fault{Action: txntest.Answer, Code: kerr.InvalidRequest.Code})
		w := e.start("biller", billOrder)
		bubble.Pass(2 * moment)
		require.True(t, w.hasExited())
		require.True(t, txnsession.IsOutcomeUnknown(w.err), "%v", w.err)

		successor := e.start("biller", billOrder)
		e.order(8)
		bubble.Pass(2 * moment)
		require.NoError(t, successor.stop())
		e.requireOneBillEach()
	})
}

func TestFailingBillIsRetriedAndABadOrderIsDeadLettered(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		e.Write("orders", "0", "")
		e.order(8)
		backAt := time.Now().Add(outage.PastTimeouts)
		e.start("biller", func(ctx context.Context, r *kgo.Record) (*kgo.Record, error) {
			if string(r.Value) == "5" && time.Now().Before(backAt) {
				return nil, errors.New("connection refused")
			}
			return billOrder(ctx, r)
		})
		bubble.Pass(outage.PastTimeouts + moment)
		e.requireOneBillEach()
		require.Equal(t, []string{""}, e.Values("bad-orders"))
	})
}

// docs/recipes/consumer-group.md advises returning a dead letter for such an order.
func TestOrderThatAlwaysFailsBlocksItsBatchWithoutADeadLetter(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		e.Write("orders", "0", "", "tea")
		w := e.start("biller", func(ctx context.Context, r *kgo.Record) (*kgo.Record, error) {
			if len(r.Value) == 0 {
				return nil, errors.New("the order is empty")
			}
			return billOrder(ctx, r)
		})
		bubble.Pass(4 * moment)
		require.NoError(t, w.stop())
		require.Greater(t, int(w.calls.Load()), 5)
		require.Empty(t, e.Records("bills"))

		e.start("biller", billOrder)
		require.Equal(t, []string{"tea"}, e.Await("bills", 1))
	})
}

func TestLostCommitResponseRepeatsNoWork(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		e.order(8)
		e.inject(kmsg.EndTxn, txntest.Fault{Action: txntest.CutAfter, Times: 3})
		w := e.start("biller", billOrder)
		bubble.Pass(2 * moment)
		e.requireOneBillEach()
		require.EqualValues(t, 8, w.calls.Load())
	})
}

func TestSuccessorOfAWorkerThatEndsInACommitBillsOnce(t *testing.T) {
	for _, action := range []txntest.Action{txntest.CutBefore, txntest.CutAfter} {
		for name, c := range map[string]struct {
			isKilled  bool
			successor string
		}{"stopped": {false, "biller"}, "killed": {true, "biller"}, "killed, another name": {true, "other"}} {
			t.Run(fmt.Sprint(name, ", committed=", action == txntest.CutAfter), func(t *testing.T) {
				withEnv(t, func(t *testing.T, e *env) {
					e.order(8)
					cut := e.inject(kmsg.EndTxn, txntest.Fault{Action: action, Times: -1})
					w := e.start("biller", billOrder)
					bubble.Pass(moment)
					if c.isKilled {
						w.kill()
					} else {
						err := w.stop()
						require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
					}
					cut.Remove()
					e.order(8)
					e.start(c.successor, billOrder)
					bubble.Pass(4 * moment)
					if c.successor != "biller" && action == txntest.CutBefore {
						require.Empty(t, e.Records("bills"), "the open transaction blocks readers until it times out")
						bubble.Pass(time.Minute)
					}
					e.requireOneBillEach()
				})
			})
		}
	}
}

func TestBrokerOutageBillsEachOrderOnce(t *testing.T) {
	for _, key := range []kmsg.Key{kmsg.InitProducerID, kmsg.Produce, kmsg.TxnOffsetCommit, kmsg.EndTxn} {
		t.Run(key.Name(), func(t *testing.T) {
			withEnv(t, func(t *testing.T, e *env) {
				e.order(8)
				outage.Brokers(t, e.Cluster, key, outage.PastTimeouts)
				w := e.start("biller", billOrder)
				bubble.Pass(outage.PastTimeouts + 6*moment)
				e.order(8)
				bubble.Pass(moment)
				require.NoError(t, w.stop())
				e.requireOneBillEach()
			})
		})
	}
}
