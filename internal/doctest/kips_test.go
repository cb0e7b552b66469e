package doctest_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/heartbeat"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The snippets of docs/kips.md, and the calls that it describes for the examples 4.1, 4.2 and 4.5.

func commitLikeFlink(ctx context.Context, nc *netclient.Client, id string, producerID int64, epoch int16) error {
	session, err := txnsession.Resume(nc, id, producerID, epoch)
	if err != nil {
		return err
	}
	defer session.Close(ctx)
	return session.Commit(ctx)
}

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

func commitStreamTask(ctx context.Context, session *txnsession.Session, polled txnsession.Polled) error {
	if err := session.SendOffsets(ctx, polled.Offsets, polled.Group); err != nil {
		return err
	}
	return session.Commit(ctx)
}

func beginUnlessOpen(ctx context.Context, session *txnsession.Session) error {
	if session.State() == txnsession.StateInTransaction {
		return nil
	}
	return session.Begin(ctx)
}

func phaseOne(ctx context.Context, session *txnsession.Session) (saved string, err error) {
	prepared, err := session.Prepare(ctx)
	if err != nil {
		return "", err
	}
	return prepared.String(), nil // store this with the decision to commit
}

func phaseTwo(ctx context.Context, nc *netclient.Client, saved string) error {
	prepared, err := txnsession.ParsePreparedTxn(saved)
	if err != nil {
		return err
	}
	session, err := txnsession.ResumePrepared(nc, prepared)
	if err != nil {
		return err
	}
	defer session.Close(ctx)
	return session.Commit(ctx)
}

func acceptByOffset(ctx context.Context, session *txnsession.Session, in *shareconsumer.Consumer, records []*shareconsumer.Record) error {
	acks := make([]txnsession.ShareAck, len(records))
	for i, r := range records {
		acks[i] = txnsession.ShareAck{TopicID: r.TopicID, Partition: r.Partition, First: r.Offset, Last: r.Offset, Status: kgo.AckAccept}
	}
	return session.AddShareAcks(ctx, in.GroupMetadata(), acks)
}

func startWithHeartbeats(ctx context.Context, nc *netclient.Client, id string) (*txnsession.Session, error) {
	session, err := txnsession.New(nc, id,
		txnsession.TransactionTimeout(10*time.Minute),        // for a slow process
		txnsession.TransactionSessionTimeout(10*time.Second), // for a dead one
		txnsession.RequireHeartbeat())
	if err != nil {
		return nil, err
	}
	if err := session.Initialize(ctx); err != nil {
		return nil, errors.Join(err, session.Close(ctx)) // ErrHeartbeatUnsupported on released Kafka
	}
	return session, nil
}

func commitOnceDecided(ctx context.Context, held *txnsession.Session, decided <-chan struct{}) error {
	loop := heartbeat.Start(ctx, 3*time.Second, 10*time.Second, func(ctx context.Context) (time.Duration, error) {
		return 0, held.Heartbeat(ctx)
	})
	defer loop.Stop()
	select {
	case <-decided:
		return held.Commit(ctx)
	case <-loop.Done():
		return loop.Err() // without heartbeats, the coordinator aborts
	}
}

func TestKIPCommitterNeedsOnlyThreeValues(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		prepared := e.crashAfterPrepare("writer")
		require.NoError(t, commitLikeFlink(t.Context(), e.nc, "writer", prepared.ProducerID, prepared.ProducerEpoch))
		e.requireCommitted("orders", "writer")
	})
}

func TestKIPSecondPhaseNeedsOnlyTheSavedText(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		writer := e.initialized("writer")
		e.begin(writer, "a")
		saved, err := phaseOne(t.Context(), writer)
		require.NoError(t, err)
		require.NoError(t, writer.Close(t.Context()))
		e.requireOpen("writer")

		require.NoError(t, phaseTwo(t.Context(), e.nc, saved))
		e.requireCommitted("orders", "a")
	})
}

// requireFinishesPoll passes one polled order to process, and checks that the group never delivers it again.
func (e *env) requireFinishesPoll(process func(*shareconsumer.Consumer, []*shareconsumer.Record)) {
	ctx := e.timeout(time.Minute)
	settings := map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
	require.NoError(e.t, shareconsumer.SetGroupConfig(ctx, e.nc, "shipping", settings))
	require.NoError(e.t, shareconsumer.CreateClaimLog(ctx, e.nc, "ktxn-claims", nil))
	writeAndPoll := func(order string, opts ...shareconsumer.Opt) (*shareconsumer.Consumer, []*shareconsumer.Record) {
		e.write(order)
		in, err := shareconsumer.New(e.nc, "shipping", append(opts, shareconsumer.Topics("orders"))...)
		require.NoError(e.t, err)
		e.t.Cleanup(func() { _ = in.Close(ctx) })
		batch, err := in.Poll(ctx, 0)
		require.NoError(e.t, err)
		require.Len(e.t, batch.Records, 1)
		require.Equal(e.t, order, string(batch.Records[0].Value))
		return in, batch.Records
	}
	in, records := writeAndPoll("first", shareconsumer.ClaimLog("ktxn-claims"))
	process(in, records)
	require.NoError(e.t, in.Close(ctx))
	writeAndPoll("second") // without a claim log, this member withholds no redelivered record
}

func TestKIPShareConsumerCommitsOutputWithAcknowledgements(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("shipper")
		out, err := producer.For(session)
		require.NoError(t, err)
		e.requireFinishesPoll(func(in *shareconsumer.Consumer, records []*shareconsumer.Record) {
			require.NoError(t, copyAndAccept(t.Context(), session, out, in, records))
		})
		e.requireCommitted("shipments", "first")
	}, txntest.SeedTopics(1, "shipments"))
}

func TestKIPShareSinkAcknowledgesByOffset(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("shipper")
		e.requireFinishesPoll(func(in *shareconsumer.Consumer, records []*shareconsumer.Record) {
			e.begin(session)
			require.NoError(t, acceptByOffset(t.Context(), session, in, records))
			require.NoError(t, session.Commit(t.Context()))
		})
	})
}

func TestKIPStreamTaskCommitsItsOffsets(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.write("a")
		opts := append(e.cluster.Opts(), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())
		consumer, err := kgo.NewClient(opts...)
		require.NoError(t, err)
		defer consumer.Close()
		fetches := consumer.PollFetches(e.timeout(time.Minute))
		require.NoError(t, fetches.Err())
		polled := txnsession.PolledBy(consumer, fetches)
		session := e.initialized("task")
		e.begin(session)

		require.NoError(t, commitStreamTask(t.Context(), session, polled))

		offsets, err := kadm.NewClient(consumer).FetchOffsets(kadm.RequireStable(e.timeout(time.Minute)), "billing")
		require.NoError(t, err)
		require.EqualValues(t, 1, offsets["orders"][0].At)
	})
}

func TestKIPSourceTaskBeginsOnce(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("source")
		require.NoError(t, beginUnlessOpen(t.Context(), session))
		require.NoError(t, beginUnlessOpen(t.Context(), session))
		require.ErrorIs(t, session.Begin(t.Context()), txnsession.ErrState)
	})
}

func TestKIPHeartbeatsTellASlowProcessFromADeadOne(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		slow, err := startWithHeartbeats(t.Context(), e.nc, "slow")
		require.NoError(t, err)
		defer slow.Close(t.Context())
		e.begin(slow, "slow")

		nc, err := e.cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		dead, err := startWithHeartbeats(t.Context(), nc, "dead")
		require.NoError(t, err)
		defer dead.Close(t.Context())
		e.begin(dead, "dead")
		nc.Close()
		e.requireOpen("dead", "slow")

		<-e.timeout(15 * time.Second).Done()
		e.requireOpen("slow")

		<-e.timeout(5 * time.Minute).Done()
		require.NoError(t, slow.Commit(t.Context()))
		e.requireCommitted("orders", "slow")
	}, txntest.KIP1309())
}

func TestKIPRequiredHeartbeatsFailWithoutBrokerSupport(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		_, err := startWithHeartbeats(t.Context(), e.nc, "writer")
		require.ErrorIs(t, err, txnsession.ErrHeartbeatUnsupported)
	})
}

func TestKIPHeartbeatsKeepAResumedTransactionOpen(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		prepared := e.crashAfterPrepare("slow", txnsession.TransactionSessionTimeout(10*time.Second))
		held, err := txnsession.ResumePrepared(e.nc, prepared)
		require.NoError(t, err)
		defer held.Close(t.Context())
		require.NoError(t, commitOnceDecided(t.Context(), held, e.timeout(40*time.Second).Done()))
		e.requireCommitted("orders", "slow")
	}, txntest.KIP1309())
}

func TestKIPHeartbeatLoopStopsWaitingWithoutBrokerSupport(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		held, err := txnsession.ResumePrepared(e.nc, e.crashAfterPrepare("slow"))
		require.NoError(t, err)
		defer held.Close(t.Context())
		began := time.Now()
		require.Error(t, commitOnceDecided(t.Context(), held, e.timeout(40*time.Second).Done()))
		require.InDelta(t, 10, time.Since(began).Seconds(), 1)
		e.requireOpen("slow")
	})
}
