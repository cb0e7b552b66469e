package shareconsumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// A member loses its locks, and gets the same records again. A transaction with both copies would
// have their output twice.
func TestTransactionTakesARecordOnce(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		k.write("0", "1")
		c, s := k.member("a")
		recs := k.poll(c, 2)
		lost := k.inject(kmsg.ShareFetch, faultnet.CutBefore, 1, 0)
		again := k.poll(c, 2)
		require.Equal(k, 1, lost.Hits())
		require.Equal(k, values(recs), values(again))

		require.NoError(k, s.Begin(k.Ctx()))
		both := shareconsumer.Accept(append(again, recs...)...)
		require.ErrorIs(k, c.AcknowledgeTransactionally(k.Ctx(), s, both...), shareconsumer.ErrDuplicate)
		k.stage(c, s, again...)
		require.ErrorIs(k, c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...), shareconsumer.ErrDuplicate)
		require.NoError(k, s.Commit(k.Ctx()))
	})
}

// The doc comment of AcknowledgeTransactionally says when an expired lock is an error.
func TestExpiredLockIsAnErrorOnlyOnceTheConsumerHasDroppedTheRecord(t *testing.T) {
	t.Parallel()
	const lock = 30 * time.Second
	for name, c := range map[string]struct {
		idle         time.Duration
		isTakenAway  bool // another member gets and finishes the record
		fetchesAgain bool
		want         error
	}{
		"no further fetch":               {idle: 3 * lock},
		"redelivered to the same member": {idle: lock + 10*time.Second, fetchesAgain: true, want: shareconsumer.ErrNotHeld},
		"redelivered to another member":  {idle: lock + 10*time.Second, isTakenAway: true, fetchesAgain: true},
		"a fetch after two lock periods": {idle: 3 * lock, isTakenAway: true, fetchesAgain: true, want: shareconsumer.ErrNotHeld},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				ctx := e.Within(time.Hour)
				e.SetUpShareGroup("shipping")
				newMember := func() *shareconsumer.Consumer {
					consumer, err := shareconsumer.New(e.Client, "shipping", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
					require.NoError(t, err)
					t.Cleanup(func() { _ = consumer.Close(ctx) }) // may report a lost lock
					return consumer
				}
				poll := func(consumer *shareconsumer.Consumer, value string) *shareconsumer.Record {
					batch, err := consumer.Poll(ctx, 1)
					require.NoError(t, err)
					require.Equal(t, map[string]int{value: 1}, values(batch.Records))
					return batch.Records[0]
				}
				consumer, session := newMember(), e.Initialized("shipper")
				e.Write("tea")
				tea := poll(consumer, "tea")
				require.WithinDuration(t, time.Now().Add(lock), tea.AcquisitionDeadline(), 5*time.Second)
				bubble.Pass(c.idle)
				next := "tea"
				if c.isTakenAway {
					other := newMember()
					poll(other, "tea").Ack(kgo.AckAccept)
					require.NoError(t, other.Close(ctx))
					next = "cake"
					e.Write(next)
				}
				if c.fetchesAgain {
					poll(consumer, next)
				}
				require.NoError(t, session.Begin(ctx))
				require.ErrorIs(t, consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(tea)...), c.want)
			})
		})
	}
}

// docs/reference/errors.md advises aborting after ErrDuplicate, and polling again.
func TestPollAfterADuplicateReturnsTheRemainingRecords(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		ctx := e.Within(time.Minute)
		e.SetUpShareGroup("shared-billing")
		e.Write("tea", "cake")
		newMember := func() *shareconsumer.Consumer {
			consumer, err := shareconsumer.New(e.Client, "shared-billing", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
			require.NoError(t, err)
			t.Cleanup(func() { _ = consumer.Close(ctx) }) // may report a lost lock
			return consumer
		}
		billNext := func(consumer *shareconsumer.Consumer, session *txnsession.Session, n int) error {
			batch, err := consumer.Poll(ctx, n)
			for err == nil && len(batch.Records) == 0 { // it has only skipped records
				batch, err = consumer.Poll(ctx, n)
			}
			require.NoError(t, err)
			bills := e.Begin(session)
			if err := consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(batch.Records...)...); err != nil {
				return err
			}
			for _, order := range batch.Records {
				bills.Produce(ctx, &kgo.Record{Topic: "bills", Value: order.Value}, nil)
			}
			return nil
		}
		slow, slowSession := newMember(), e.Initialized("slow")
		require.NoError(t, billNext(slow, slowSession, 2))
		e.Cluster.LoseShareState("shared-billing")
		quick, quickSession := newMember(), e.Initialized("quick")
		require.NoError(t, billNext(quick, quickSession, 1))
		require.NoError(t, quickSession.Commit(ctx))
		require.NoError(t, quick.Close(ctx))

		require.ErrorIs(t, slowSession.Commit(ctx), shareconsumer.ErrDuplicate)
		require.NoError(t, slowSession.Abort(ctx))
		// Poll returns the cake with its old lock, and starts a fetch that can replace that lock at any moment.
		if err := billNext(slow, slowSession, 2); err != nil {
			require.ErrorIs(t, err, shareconsumer.ErrNotHeld)
			require.NoError(t, slowSession.Abort(ctx))
			require.NoError(t, billNext(slow, slowSession, 2))
		}
		require.NoError(t, slowSession.Commit(ctx))
		e.RequireCommitted("bills", "tea", "cake")
	})
}
