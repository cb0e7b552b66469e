package doctest_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// copySourceTo runs a loop that copies its input to a topic, until it has nothing left to do.
func (e *env) copySourceTo(topic string, source txnloop.Source) {
	loop, err := txnloop.New(e.nc, source, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		tx.Produce(ctx, &kgo.Record{Topic: topic, Key: r.Key, Value: r.Value}, nil)
		return nil
	}))
	require.NoError(e.t, err)
	require.NoError(e.t, loop.Run(e.timeout(10*time.Second)))
}

func (e *env) setUpSharedBillingGroup() {
	settings := map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
	require.NoError(e.t, shareconsumer.SetGroupConfig(e.t.Context(), e.nc, "shared-billing", settings))
}

func TestLoopResumesAtAnotherProgramsOffsetsOnlyUnderItsGroupName(t *testing.T) {
	for group, want := range map[string][]string{"billing": {"cake"}, "another": {"tea", "cake"}} {
		withCluster(t, func(t *testing.T, e *env) {
			e.write("tea")
			e.copySourceTo("invoices", txnloop.ConsumerGroup("billing", []string{"orders"}))
			e.write("cake")
			e.copySourceTo("bills", txnloop.ConsumerGroup(group, []string{"orders"}))
			e.requireCommitted("invoices", "tea")
			e.requireCommitted("bills", want...)
		})
	}
}

// No emitter is left, so the loop is the input's only writer.
func TestAdoptedGokaValuesAreFoundOnlyWithGokasPartitioner(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		s := newTally(e)
		s.table()
		for key, partition := range gokaPartitions {
			s.put(&kgo.Record{Topic: s.changelog, Partition: partition, Key: []byte(key), Value: []byte("10")},
				&kgo.Record{Topic: "app-clicks", Key: []byte(key)})
		}
		if isFollowed {
			forwarder, err := forwardAppClicks(e.nc)
			require.NoError(t, err)
			require.NoError(t, forwarder.Run(e.timeout(10*time.Second)))
		} else {
			e.copySourceTo(s.input, txnloop.ConsumerGroup("forward-app-clicks", []string{"app-clicks"}))
		}
		require.NoError(t, s.run(state.AcceptOffsets()))

		moved, values := 0, make(map[string]int)
		for _, r := range s.recordsOf(s.input) {
			if r.Partition != gokaPartitions[string(r.Key)] {
				moved++
			}
		}
		for _, r := range s.recordsOf(s.changelog) {
			values[string(r.Value)]++
		}
		require.Equal(t, isFollowed, moved == 0)
		require.Equal(t, moved, values["1"], "totals that began again")
		require.Equal(t, len(gokaPartitions)-moved, values["11"])
	}, txntest.SeedTopics(6, "clicks", "app-clicks"))
}

func TestPrefixOfOldIDsSparesALoopsTransactionOnlyWithItsDash(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.beginInOldProcess("billing-0")
		running := e.initialized("billing/orders/0/0") // an ID of the loop
		e.begin(running, "new")

		committer, err := txnsession.NewCommitter(e.nc)
		require.NoError(t, err)
		left, err := committer.Leftovers(t.Context(), ifFollowed(isFollowed, "billing-", "billing"))
		require.NoError(t, err)
		require.NoError(t, committer.AbortLeftovers(t.Context(), left).FirstErr())
		require.Equal(t, isFollowed, running.Commit(t.Context()) == nil)
		e.requireOrders(ifFollowed(isFollowed, "new", ""))
	})
}

func TestShareGroupWithoutTheConsumerGroupsOffsetsRepeatsItsRecords(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.write("tea")
		e.copySourceTo("bills", txnloop.ConsumerGroup("billing", []string{"orders"}))
		e.setUpSharedBillingGroup()
		require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), e.nc, "ktxn-claims", nil))
		e.copySourceTo("bills", txnloop.ShareGroup("shared-billing", []string{"orders"}, shareconsumer.ClaimLog("ktxn-claims")))
		e.requireCommitted("bills", "tea", "tea")
	})
}

func TestKIPShareExamplesFailWithoutAClaimLog(t *testing.T) {
	for _, isByOffset := range []bool{false, true} {
		withCluster(t, func(t *testing.T, e *env) {
			e.startAtEarliest("shipping")
			e.write("tea")
			in, err := shareconsumer.New(e.nc, "shipping", shareconsumer.Topics("orders"))
			require.NoError(t, err)
			defer in.Close(t.Context())
			batch, err := in.Poll(e.timeout(time.Minute), 0)
			require.NoError(t, err)
			session := e.initialized("shipper")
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

// The old member has no claim log: it commits its output first, and acknowledges afterward.
func TestClaimLogIsAdoptedWithoutDuplicatesOnceTheOldMembersHaveStopped(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.setUpSharedBillingGroup()
		e.write("tea")
		old, err := shareconsumer.New(e.nc, "shared-billing", shareconsumer.Topics("orders"))
		require.NoError(t, err)
		defer old.Close(t.Context())
		batch, err := old.Poll(e.timeout(time.Minute), 1)
		require.NoError(t, err)
		session := e.initialized("old")
		e.begin(session).Produce(t.Context(), &kgo.Record{Topic: "bills", Value: batch.Records[0].Value}, nil)
		require.NoError(t, session.Commit(t.Context()))
		if isFollowed {
			batch.Records[0].Ack(kgo.AckAccept)
			require.NoError(t, old.Close(t.Context()))
		}

		require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), e.nc, "ktxn-claims", nil))
		time.Sleep(time.Minute) // the bubble's clock
		e.copySourceTo("bills", txnloop.ShareGroup("shared-billing", []string{"orders"}, shareconsumer.ClaimLog("ktxn-claims")))
		e.requireCommitted("bills", ifFollowed(isFollowed, []string{"tea"}, []string{"tea", "tea"})...)
	})
}

func TestIdentityFromBeforeAnEmptyPrepareCommitsTheNextTransaction(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("writer")
		e.begin(session)
		id, epoch := session.ProducerID(), session.ProducerEpoch()
		_, err := session.Prepare(t.Context())
		require.NoError(t, err)
		if isFollowed {
			id, epoch = session.ProducerID(), session.ProducerEpoch()
		}
		require.NoError(t, session.Commit(t.Context()))

		e.begin(session, "unfinished")
		require.NoError(t, commitLikeFlink(t.Context(), e.nc, "writer", id, epoch))
		e.requireOrders(ifFollowed(isFollowed, "", "unfinished"))
	})
}

func TestFlushBeforeAManualBufferIsFullLetsAllRecordsCommit(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("writer")
		p, err := producer.New(session, kgo.ManualFlushing(), kgo.MaxBufferedRecords(1))
		require.NoError(t, err)
		require.NoError(t, session.Begin(t.Context()))
		p.Produce(t.Context(), orderRecord("tea"), nil)
		if isFollowed {
			require.NoError(t, p.Flush(t.Context()))
		}
		p.Produce(t.Context(), orderRecord("cake"), nil)
		require.ErrorIs(t, session.Commit(t.Context()), ifFollowed(isFollowed, nil, kgo.ErrMaxBuffered))
		e.requireOrders(ifFollowed(isFollowed, "tea cake", ""))
	})
}

// Another member commits the order while the first one works on it, and the partition then returns.
func TestMembershipThatIsReadLateCommitsAnOrderAgain(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		opts := []kgo.Opt{kgo.DisableAutoCommit(), kgo.Balancers(kgo.RangeBalancer())}
		slow := e.ordersMember(append(opts, kgo.InstanceID("b"))...)
		defer slow.Close()
		polled := txnsession.PolledBy(slow, slow.PollFetches(e.timeout(time.Minute)))

		quick := e.ordersMember(append(opts, kgo.InstanceID("a"), kgo.SessionTimeout(10*time.Second))...) // sorts first
		fetches := quick.PollFetches(e.timeout(time.Minute))
		require.NoError(t, fetches.Err())
		bill := func(id string, p txnsession.Polled) error {
			session := e.initialized(id)
			e.begin(session).Produce(t.Context(), &kgo.Record{Topic: "bills", Value: []byte(id)}, nil)
			return commitStreamTask(t.Context(), session, p)
		}
		require.NoError(t, bill("quick", txnsession.PolledBy(quick, fetches)))
		quick.Close()
		time.Sleep(30 * time.Second) // the bubble's clock

		if !isFollowed {
			polled.Group = txnsession.GroupOf(slow)
		}
		require.Equal(t, isFollowed, txnsession.IsAbortable(bill("slow", polled)))
		e.requireCommitted("bills", ifFollowed(isFollowed, []string{"quick"}, []string{"quick", "slow"})...)
	})
}

func TestRewindOrPollAfterAnUnknownOutcomeRepeatsOrSkipsOrders(t *testing.T) {
	for name, isCommitted := range map[string]bool{"rewind after a commit": true, "poll after an abort": false} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.write("tea")
				consumer := e.ordersMember(kgo.DisableAutoCommit())
				defer consumer.Close()
				session := e.initialized("biller")
				polled := e.sendOnePoll(session, consumer)
				lost := e.cut(kmsg.EndTxn, map[bool]txntest.Action{true: txntest.CutAfter, false: txntest.CutBefore}[isCommitted])
				require.True(t, txnsession.IsOutcomeUnknown(session.Commit(e.timeout(time.Second))))
				lost.Remove()
				e.initialized("biller") // ends the transaction

				offsets, err := kadm.NewClient(consumer).FetchOffsets(kadm.RequireStable(t.Context()), "g")
				require.NoError(t, err)
				require.Equal(t, isCommitted, offsets["orders"][0].At > 0)
				if isCommitted {
					polled.Rewind()
				}
				require.Equal(t, isCommitted, e.polledValues(consumer) == "tea")
			})
		})
	}
}
