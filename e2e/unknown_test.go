package e2e_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
)

// A Commit and the Initialize after it are both interrupted while their requests are in
// flight. The EndTxn arrives, then the InitProducerId. The next Initialize must find the
// transaction committed, although its epoch has been taken over.
func TestInterruptedInitializeAfterAnInterruptedCommit(t *testing.T) {
	t.Parallel()
	both(t, 1, func(k *kit) {
		t := k.T
		s := k.ready(k.Client())
		p := k.producer(s)
		k.open(s, p, "late")
		late := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.CutLate})
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.Refuse, Times: faultnet.Forever, Match: isCommit})
		ctx, cancel := context.WithCancel(k.Ctx())
		ended := make(chan error, 1)
		go func() { ended <- s.Commit(ctx) }()
		require.NoError(t, late.WaitHits(k.Ctx(), 1))
		cancel()
		require.True(t, txnsession.IsOutcomeUnknown(<-ended))

		firstChange := kmsg.InitProducerID
		if k.Lacks(kafkatest.DescribeTransactions) {
			firstChange = kmsg.EndTxn // the abort that precedes a renewal there
		}
		held := k.Net.Inject(faultnet.Fault{Key: int16(firstChange), Node: faultnet.Any, Action: faultnet.DelayRequest})
		ctx, cancel = context.WithCancel(k.Ctx())
		go func() { ended <- s.Initialize(ctx) }()
		require.NoError(t, held.WaitHits(k.Ctx(), 1))
		cancel()
		require.ErrorIs(t, <-ended, context.Canceled)
		require.Equal(t, txnsession.StateUninitialized, s.State())

		late.Release()
		require.Eventually(t, func() bool { return len(k.Committed()) == 1 }, quiet, 10*time.Millisecond, "the commit arrives")
		held.Release()
		k.Net.Reset()
		require.NoError(t, s.Initialize(k.Ctx()))
		out, err := s.Outcome(k.Ctx())
		require.NoError(t, err)
		require.Equal(t, txnsession.Committed, out.Verdict, out.Evidence.Text)

		k.open(s, p, "next")
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"late", "next"}, testkit.Values(k.Committed()))
	})
}

func isCommit(r faultnet.Request) bool {
	req, _ := r.Decode()
	end, isEnd := req.(*kmsg.EndTxnRequest)
	return isEnd && end.Commit
}
