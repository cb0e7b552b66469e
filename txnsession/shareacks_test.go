package txnsession_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// requireFinishesPoll passes one polled order to process, and checks that the group never delivers it again.
func requireFinishesPoll(e *bubble.Env, process func(*shareconsumer.Consumer, []*shareconsumer.Record)) {
	ctx := e.Within(time.Minute)
	e.SetUpShareGroup("shipping")
	writeAndPoll := func(order string, opts ...shareconsumer.Opt) (*shareconsumer.Consumer, []*shareconsumer.Record) {
		e.Write(order)
		in, err := shareconsumer.New(e.Client, "shipping", append(opts, shareconsumer.Topics("orders"))...)
		require.NoError(e.T, err)
		e.T.Cleanup(func() { _ = in.Close(ctx) })
		batch, err := in.Poll(ctx, 0)
		require.NoError(e.T, err)
		require.Len(e.T, batch.Records, 1)
		require.Equal(e.T, order, string(batch.Records[0].Value))
		return in, batch.Records
	}
	in, records := writeAndPoll("first", shareconsumer.ClaimLog("ktxn-claims"))
	process(in, records)
	require.NoError(e.T, in.Close(ctx))
	writeAndPoll("second") // without a claim log, this member withholds no redelivered record
}

// billAndAudit is a snippet of docs/transactions.md.
func billAndAudit(ctx context.Context, session *txnsession.Session, consumer *shareconsumer.Consumer,
	bills, audit *producer.Producer, order *shareconsumer.Record,
) error {
	if err := session.Begin(ctx); err != nil {
		return err
	}
	if err := consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(order)...); err != nil {
		return err
	}
	bills.Produce(ctx, &kgo.Record{Key: order.Key, Value: order.Value}, nil)
	audit.Produce(ctx, &kgo.Record{Key: order.Key, Value: []byte("billed")}, nil)
	return session.Commit(ctx) // all three, or none
}

func TestProducersAndAShareConsumerShareATransaction(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("orders-0")
		bills, err := producer.New(session, kgo.DefaultProduceTopic("bills"))
		require.NoError(t, err)
		audit, err := producer.New(session, kgo.DefaultProduceTopic("audit"))
		require.NoError(t, err)
		requireFinishesPoll(e, func(in *shareconsumer.Consumer, records []*shareconsumer.Record) {
			require.NoError(t, billAndAudit(t.Context(), session, in, bills, audit, records[0]))
		})
		e.RequireCommitted("bills", "first")
		e.RequireCommitted("audit", "billed")
	}, txntest.SeedTopics(1, "audit"))
}

// copyAndAccept makes the calls that docs/kips.md describes for KIP-1310's example 4.2.
func copyAndAccept(ctx context.Context, session *txnsession.Session, out *producer.Producer, in *shareconsumer.Consumer, records []*shareconsumer.Record) error {
	if err := session.Begin(ctx); err != nil {
		return err
	}
	for _, r := range records {
		out.Produce(ctx, &kgo.Record{Topic: "shipments", Key: r.Key, Value: r.Value}, nil)
	}
	if err := in.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(records...)...); err != nil {
		return err
	}
	return session.Commit(ctx)
}

func TestKIPShareConsumerCommitsOutputWithAcknowledgements(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("shipper")
		out, err := producer.For(session)
		require.NoError(t, err)
		requireFinishesPoll(e, func(in *shareconsumer.Consumer, records []*shareconsumer.Record) {
			require.NoError(t, copyAndAccept(t.Context(), session, out, in, records))
		})
		e.RequireCommitted("shipments", "first")
	}, txntest.SeedTopics(1, "shipments"))
}

// acceptByOffset is a snippet of docs/kips.md.
func acceptByOffset(ctx context.Context, session *txnsession.Session, in *shareconsumer.Consumer, records []*shareconsumer.Record) error {
	acks := make([]txnsession.ShareAck, len(records))
	for i, r := range records {
		acks[i] = txnsession.ShareAck{TopicID: r.TopicID, Partition: r.Partition, First: r.Offset, Last: r.Offset, Status: kgo.AckAccept}
	}
	return session.AddShareAcks(ctx, in.GroupMetadata(), acks)
}

func TestKIPShareSinkAcknowledgesByOffset(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("shipper")
		requireFinishesPoll(e, func(in *shareconsumer.Consumer, records []*shareconsumer.Record) {
			e.Begin(session)
			require.NoError(t, acceptByOffset(t.Context(), session, in, records))
			require.NoError(t, session.Commit(t.Context()))
		})
	})
}

// docs/kips.md advises a claim log for these calls.
func TestKIPShareExamplesFailWithoutAClaimLog(t *testing.T) {
	for _, isByOffset := range []bool{false, true} {
		bubble.Run(t, func(t *testing.T, e *bubble.Env) {
			e.StartAtEarliest("shipping")
			e.Write("tea")
			in, err := shareconsumer.New(e.Client, "shipping", shareconsumer.Topics("orders"))
			require.NoError(t, err)
			defer in.Close(t.Context())
			batch, err := in.Poll(e.Within(time.Minute), 0)
			require.NoError(t, err)
			session := e.Initialized("shipper")
			out, err := producer.For(session)
			require.NoError(t, err)
			if isByOffset {
				require.NoError(t, session.Begin(t.Context()))
				err = acceptByOffset(t.Context(), session, in, batch.Records)
			} else {
				err = copyAndAccept(t.Context(), session, out, in, batch.Records)
			}
			require.ErrorIs(t, err, txnsession.ErrShareAcksUnsupported)
		}, txntest.SeedTopics(1, "shipments"))
	}
}
