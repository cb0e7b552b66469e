package txnsession_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// producing returns a function for Pool.Do that writes one record to partition 0.
func (k *kit) producing(value string) func(context.Context, *txnsession.Session) error {
	return func(ctx context.Context, s *txnsession.Session) error {
		out, err := producer.For(s, kgo.DefaultProduceTopic(k.Topic), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		if err != nil {
			return err
		}
		return out.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr()
	}
}

// delayResponse holds back the response to the next request of an API key.
func (k *kit) delayResponse(key kmsg.Key, d time.Duration) *faultnet.Injection {
	return k.Net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Action: faultnet.Delay, Delay: d, Times: 1})
}

func TestPoolDoCommitsOrAborts(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		var lent *txnsession.Session
		writeThen := func(last func() error) func(context.Context, *txnsession.Session) error {
			return func(ctx context.Context, s *txnsession.Session) error {
				lent = s
				require.NoError(t, k.producing("aborted")(ctx, s))
				return last()
			}
		}
		require.NoError(t, p.Do(k.Ctx(), k.producing("a")))

		outOfStock := errors.New("out of stock")
		require.Same(t, outOfStock, p.Do(k.Ctx(), writeThen(func() error { return outOfStock })))
		require.PanicsWithValue(t, "bug", func() { _ = p.Do(k.Ctx(), writeThen(func() error { panic("bug") })) })

		ctx, cancel := context.WithCancel(k.Ctx())
		err := p.Do(ctx, writeThen(func() error { cancel(); return nil }))
		require.ErrorIs(t, err, context.Canceled)
		require.True(t, txnsession.IsNotCommitted(err), "%v", err)

		require.NoError(t, p.Do(k.Ctx(), k.producing("b")))
		require.Equal(t, txnsession.StateReady, lent.State())
		require.Equal(t, []string{"a", "b"}, k.committed())
	})
}

func TestPoolDoAbortsBeforeItReturns(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		slow := k.delayResponse(kmsg.EndTxn, time.Second)
		var lent *txnsession.Session
		err := k.pool(1).Do(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
			lent = s
			require.NoError(t, k.producing("a")(ctx, s))
			_ = k.producing(string(make([]byte, 2<<20)))(ctx, s)
			return nil
		})
		require.ErrorIs(t, err, kerr.MessageTooLarge)
		require.Equal(t, 1, slow.Hits())
		require.Equal(t, txnsession.StateReady, lent.State())
	})
}

func TestPoolDoFinishesACommitAfterItsDeadline(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		slow := k.delayResponse(kmsg.EndTxn, 5*time.Second)
		ctx := k.Within(time.Second)
		require.NoError(t, p.Do(ctx, k.producing("a")))
		require.Error(t, ctx.Err())
		require.Equal(t, 1, slow.Hits())
		require.Equal(t, []string{"a"}, k.committed())
	})
}

func TestPoolDoLeavesAnUnresolvedCommitToThePool(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		cut := k.inject(kmsg.EndTxn, faultnet.CutBefore, forever, 0)
		err := p.Do(k.Within(time.Second), k.producing("a"))
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		cut.Remove()
		require.NoError(t, p.Do(k.Ctx(), k.producing("b")))
		require.Equal(t, []string{"a", "b"}, k.committed())
	})
}

func TestPoolDoReportsAnUnsentCommitAsNotCommitted(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		cut := k.inject(kmsg.Produce, faultnet.CutBefore, forever, 0)
		err := p.Do(k.Within(time.Second), func(_ context.Context, s *txnsession.Session) error {
			out, err := producer.For(s, kgo.DefaultProduceTopic(k.Topic))
			require.NoError(t, err)
			out.Produce(context.Background(), kgo.StringRecord("a"), nil)
			return nil
		})
		require.True(t, txnsession.IsNotCommitted(err) && !txnsession.IsOutcomeUnknown(err), "%v", err)
		require.Positive(t, cut.Hits())
		cut.Remove()
		require.NoError(t, p.Do(k.Ctx(), k.producing("b")))
		require.Equal(t, []string{"b"}, k.committed())
	})
}

func TestPoolDoRejectsMisuse(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.newPool(1)
		require.ErrorIs(t, p.Do(k.Ctx(), k.producing("a")), txnsession.ErrState)
		require.ErrorContains(t, p.Do(k.Ctx(), nil), "nil")
	})
}
