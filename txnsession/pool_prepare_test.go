package txnsession_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

func (k *kit) commitElsewhere(prepared txnsession.PreparedTxn) {
	k.Helper()
	committer, err := txnsession.NewCommitter(k.client())
	require.NoError(k, err)
	require.NoError(k, committer.Commit(k.Ctx(), []txnsession.PreparedTxn{prepared}).FirstErr())
}

func TestPoolPrepareLeavesTheCommitToAnotherProcess(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		k.Needs(kafkatest.DescribeTransactions) // or the committer cannot identify the transaction
		log := k.withLog()
		p := k.pool(1)
		for _, value := range []string{"a", "b"} { // the second waits until the ID is free
			prepared, err := p.Prepare(k.Ctx(), k.producing(value))
			require.NoError(t, err)
			require.Equal(t, "Ongoing", k.describe(prepared.TransactionalID).State)
			k.commitElsewhere(prepared)
		}
		empty, err := p.Prepare(k.Ctx(), func(context.Context, *txnsession.Session) error { return nil })
		require.NoError(t, err)
		require.True(t, empty.Empty)
		require.NoError(t, p.Do(k.Ctx(), k.producing("c")), "nobody has to end an empty transaction")
		require.Equal(t, []string{"a", "b", "c"}, k.committed())
		require.Empty(t, log.Lines("Prepare"))
	})
}

func TestNothingIsPreparedAfterAnErrorOfPoolPrepare(t *testing.T) {
	t.Parallel()
	failure := errors.New("the function has failed")
	for name, c := range map[string]struct {
		end  func(k *kit, s *txnsession.Session, cancel func()) error
		want error
	}{
		"error": {func(*kit, *txnsession.Session, func()) error { return failure }, failure},
		"canceled": {func(_ *kit, _ *txnsession.Session, cancel func()) error {
			cancel()
			return nil
		}, context.Canceled},
		"rejected record": {func(k *kit, s *txnsession.Session, _ func()) error {
			k.inject(kmsg.Produce, faultnet.Answer, 1, kerr.InvalidRecord.Code)
			k.produceTo(k.Ctx(), s, "rejected")
			return nil
		}, kerr.InvalidRecord},
		"closed without a response to the abort": {func(k *kit, s *txnsession.Session, _ func()) error {
			cut := k.inject(kmsg.EndTxn, faultnet.CutAfter, forever, 0)
			defer cut.Remove()
			require.Error(k, s.Close(k.until(cut, 1)))
			return nil
		}, txnsession.ErrClosed},
		"aborted": {func(k *kit, s *txnsession.Session, _ func()) error { return s.Abort(k.Ctx()) }, txnsession.ErrState},
	} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(t *testing.T, k *kit) {
				p := k.pool(1)
				ctx, cancel := context.WithCancel(k.Ctx())
				defer cancel()
				prepared, err := p.Prepare(ctx, func(ctx context.Context, s *txnsession.Session) error {
					require.NoError(t, k.producing("aborted")(ctx, s))
					return c.end(k, s, cancel)
				})
				require.ErrorIs(t, err, c.want)
				require.False(t, txnsession.IsOutcomeUnknown(err), "%v", err)
				require.Zero(t, prepared)
				require.NoError(t, p.Do(k.Within(5*time.Second), k.producing("next")), "long before the timeout")
				require.Equal(t, []string{"next"}, k.committed())
			})
		})
	}
}

func TestPoolPrepareForbidsARetryIfItsFunctionHasEndedTheTransaction(t *testing.T) {
	t.Parallel()
	embedded(t, func(t *testing.T, k *kit) {
		p := k.pool(3)
		_, err := p.Prepare(k.Ctx(), nil)
		require.True(t, txnsession.NeverSent(err), "%v", err)
		for _, end := range []func(*txnsession.Session, context.Context) error{
			(*txnsession.Session).Commit,
			func(s *txnsession.Session, ctx context.Context) error {
				_, err := s.Prepare(ctx)
				return err
			},
			func(s *txnsession.Session, _ context.Context) error { // the commit stays unresolved
				k.delayResponse(kmsg.EndTxn, 5*time.Second)
				require.True(t, txnsession.IsOutcomeUnknown(s.Commit(k.Within(time.Second))))
				return nil
			},
		} {
			_, err := p.Prepare(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
				require.NoError(t, k.producing("a")(ctx, s))
				return end(s, ctx)
			})
			require.True(t, txnsession.IsOutcomeUnknown(err) && !txnsession.NeverSent(err), "%v", err)
		}
	})
}

func TestLateRecordOfAFailedPoolPrepareStaysOutOfTheNext(t *testing.T) {
	t.Parallel()
	embedded(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		var produceLate func(promise func(*kgo.Record, error))
		_, err := p.Prepare(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
			out, err := producer.For(s, kgo.DefaultProduceTopic(k.Topic), kgo.RecordPartitioner(kgo.ManualPartitioner()))
			require.NoError(t, err)
			produceLate = func(promise func(*kgo.Record, error)) { out.Produce(ctx, kgo.StringRecord("late"), promise) }
			return errors.New("the request has failed")
		})
		require.Error(t, err)

		prepared, err := p.Prepare(k.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
			result := make(chan error, 1)
			produceLate(func(_ *kgo.Record, err error) { result <- err })
			require.Error(t, <-result)
			return k.producing("next")(ctx, s)
		})
		require.NoError(t, err)
		k.commitElsewhere(prepared)
		require.Equal(t, []string{"next"}, k.committed())
	})
}

func TestPoolErrIsNilExactlyWhileThePoolCanRecover(t *testing.T) {
	t.Parallel()
	embedded(t, func(t *testing.T, k *kit) {
		p := k.newPool(1)
		require.NoError(t, p.Err(), "before Initialize")
		require.NoError(t, p.Initialize(k.Ctx()))

		cut := k.inject(kmsg.EndTxn, faultnet.CutBefore, forever, 0)
		require.True(t, txnsession.IsOutcomeUnknown(p.Do(k.Within(time.Second), k.producing("a"))))
		require.NoError(t, p.Err(), "during an outage")
		cut.Remove()
		require.NoError(t, p.Do(k.Ctx(), k.producing("b")))

		k.takeOver("p-0")
		bubble.Pass(21 * time.Second)
		requests := k.Net.Requests(faultnet.Any)
		require.True(t, txnsession.IsFenced(p.Err()) && txnsession.IsFatal(p.Err()), "%v", p.Err())
		synctest.Wait()
		require.Equal(t, requests, k.Net.Requests(faultnet.Any))

		require.NoError(t, p.Close(k.Ctx()))
		require.ErrorIs(t, p.Err(), txnsession.ErrClosed)
	})
}

func TestPoolErrReportsOnlyAFatalFailureOfInitialize(t *testing.T) {
	t.Parallel()
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.newPool(1)
		k.inject(kmsg.InitProducerID, faultnet.Answer, 1, kerr.TransactionalIDAuthorizationFailed.Code)
		require.Error(t, p.Initialize(k.Ctx()))
		require.NoError(t, p.Err())
		require.NoError(t, p.Initialize(k.Ctx()))

		p = k.newPool(1, txnsession.TransactionTimeout(24*time.Hour))
		require.True(t, txnsession.IsFatal(p.Initialize(k.Ctx())))
		require.ErrorIs(t, p.Err(), kerr.InvalidTransactionTimeout)
	})
}
