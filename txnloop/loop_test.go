package txnloop_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

func TestEachRecordIsProcessedOnce(t *testing.T) {
	on(t, everywhere, 4, func(k *kit) {
		k.produce(1000)
		p := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			assert.LessOrEqual(k, len(recs), 50)
			return k.mirror(ctx, tx, recs)
		}, txnloop.Members(3), txnloop.MaxRecords(50))
		k.finished()
		require.ErrorIs(k, p.Run(k.Context()), txnloop.ErrRunning)
		require.NoError(k, p.stop())
		require.EqualValues(k, 1000, p.Stats().Records)
		k.produce(4)
		k.run(k.mirror)
		k.finished()
	})
}

func TestCallsShareATransactionUpToCommitEvery(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		for every, transactions := range map[time.Duration]int{0: 12, 400 * time.Millisecond: 3, time.Hour: 1} {
			k.produce(1) // a share group's first call has only one record
			p := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
				k.pass(90 * time.Millisecond)
				return k.mirror(ctx, tx, recs)
			}, txnloop.MaxRecords(5), txnloop.CommitEvery(every))
			k.finished()
			k.produce(60)
			k.finished()
			require.NoError(k, p.stop())
			require.Len(k, p.commits[1:], transactions, every)
			require.EqualValues(k, 1+transactions, p.Stats().Transactions)
			require.Equal(k, 60/transactions, p.commits[1].Records)
			require.GreaterOrEqual(k, p.Stats().HandlerTime, 1080*time.Millisecond)
			require.Empty(k, p.said(""))
		}
	})
}

func TestTwoIDsOfTheLowestPartitionAlternate(t *testing.T) {
	on(t, []setup{cooperative}, 3, func(k *kit) {
		k.produce(6)
		k.run(k.mirror, txnloop.TransactionalIDs("team."), txnloop.MaxRecords(1), txnloop.CommitEvery(0))
		k.finished()
		require.ElementsMatch(k, []string{"team." + k.group + "/in/0/0", "team." + k.group + "/in/0/1"}, k.ids())
		out := k.records(k.out)
		for i := range out[1:] {
			require.NotEqual(k, out[i].ProducerID, out[i+1].ProducerID)
		}
	})
}

func TestLagGoesToZeroAfterTransactionalInput(t *testing.T) {
	on(t, []setup{cooperative, kafkaGroup}, 2, func(k *kit) {
		k.run(k.mirror, txnloop.MaxRecords(3))
		cl := k.kgo(kgo.TransactionalID(k.in))
		for _, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort} {
			require.NoError(k, cl.BeginTransaction())
			k.produceBy(cl, 6)
			require.NoError(k, cl.EndTransaction(k.Context(), end))
			k.eventually("the offsets are past the markers", func() bool {
				at, _ := k.admin.FetchOffsets(k.Context(), k.group)
				return at[k.in][0].At+at[k.in][1].At == int64(k.sent/6*8)
			})
		}
		k.sent = 6
		k.finished()
	})
}

func TestNewPartitionsAndMatchingTopicsAreFound(t *testing.T) {
	on(t, []setup{cooperative, withKIP1289}, 1, func(k *kit) {
		const pattern = "^(in|letters)"
		in := txnloop.ConsumerGroup(k.group, []string{pattern}, kgo.ConsumeRegex())
		if k.share {
			in = txnloop.ShareGroupMatching(k.group, regexp.MustCompile(pattern))
		}
		k.process().run(in, k.failing(oneOf(0)), txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(0))
		k.produce(2)
		k.finished(0)
		_, err := k.admin.CreatePartitions(k.Context(), 1, k.in)
		require.NoError(k, err)
		k.partitions = 2
		k.produceBy(k.kgo(), 2)
		k.finished(0)
		k.in = "in-too"
		_, err = k.admin.CreateTopic(k.Context(), 2, 1, nil, k.in)
		require.NoError(k, err)
		k.produce(2)
		k.finished(0)
	})
}

func TestStopCommitsTheCallAndLeavesTheGroup(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(3)
		p := k.process()
		p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if isLastCall := recs[len(recs)-1].Offset == 2; isLastCall {
				p.cancel()
				k.pass(5 * time.Second)
			}
			return errors.Join(ctx.Err(), k.mirror(ctx, tx, recs))
		})
		require.NoError(k, p.wait())
		k.finished()
		groups, err := k.admin.ListGroups(k.Context())
		require.NoError(k, err)
		require.Equal(k, "Empty", groups[k.group].State)
	})
}

func TestStopIsBounded(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		for _, c := range []struct {
			then func(context.Context, *process) error
			want error
		}{
			{then: func(ctx context.Context, _ *process) error { <-ctx.Done(); return ctx.Err() }},
			{then: func(context.Context, *process) error { <-k.Context().Done(); return nil }, want: txnloop.ErrStuck},
			{then: func(_ context.Context, p *process) error { p.net.BlackholeAll(); return nil }},
		} {
			k.produce(1)
			p, called := k.process(), make(chan struct{})
			p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
				close(called)
				return errors.Join(k.mirror(ctx, tx, recs), c.then(ctx, p))
			}, txnloop.StopTimeout(time.Second))
			<-called
			began := time.Now()
			require.ErrorIs(k, p.stop(), c.want)
			require.Less(k, time.Since(began), 13*time.Second)
			require.Empty(k, k.read(k.out))
		}
		k.run(k.mirror)
		k.finished()
	})
}

func TestRunEndsWhenItsNetclientIsClosed(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(1)
		p := k.run(k.mirror)
		k.finished()
		p.nc.Close()
		require.ErrorIs(k, p.wait(), kgo.ErrClientClosed)
	})
}

func TestMissingTopicsAreNamed(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		require.ErrorContains(k, k.run(k.mirror, txnloop.DeadLetters("no-letters")).wait(), "no-letters")
		k.produce(1)
		k.out = "no-output"
		p := k.run(k.mirror)
		k.eventually("the output is named", func() bool { return len(p.said("no-output")) > 0 })
		require.NoError(k, p.stop())
		k.in, k.claims = "no-input", false
		if k.name != withClaims.name {
			p = k.run(k.mirror)
			k.eventually("the input is named", func() bool { return len(p.said("no-input")) > 0 })
		}
	})
}

// The second name is what remains of "orders, payments" after a split at the comma.
func TestTopicWithAnInvalidNameIsReportedBesideAValidOne(t *testing.T) {
	on(t, []setup{kafkaGroup, kafkaShare}, 1, func(k *kit) {
		topics := []string{k.in, " payments"}
		source := k.consumerGroupOf(topics)
		if k.share {
			source = txnloop.ShareGroup(k.group, topics, shareconsumer.ClaimLog(k.claimLog()))
		}
		p := k.process().run(source, k.mirror)
		k.eventually("the status names the topic", func() bool { return strings.Contains(fmt.Sprint(p.Status().Err), `" payments"`) })
		require.ErrorIs(k, p.Status().Err, kerr.InvalidTopicException)
	})
}

func TestAnyLastingErrorOfAShareGroupsTopicIsReportedUntilItEnds(t *testing.T) {
	t.Parallel()
	for name, isAssigned := range map[string]bool{"assigned": true, "not assigned": false} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{withClaims}, 1, func(k *kit) {
				createOther := func() {
					_, err := k.admin.CreateTopic(k.Context(), 1, -1, nil, "other")
					require.NoError(k, err)
				}
				if isAssigned {
					createOther()
				}
				p := k.process()
				fault := p.failLookups("other", kerr.InvalidTopicException)
				p.run(txnloop.ShareGroup(k.group, []string{k.in, "other"}, shareconsumer.ClaimLog(k.claimLog())), k.mirror)
				k.pass(15 * time.Second)
				require.ErrorIs(k, p.Status().Err, kerr.InvalidTopicException)
				require.ErrorContains(k, p.Status().Err, `topic "other"`)
				require.NotEmpty(k, p.said("loop failure"))

				fault.Remove()
				if !isAssigned {
					createOther()
				}
				k.pass(15 * time.Second)
				require.NoError(k, p.Status().Err)
			})
		})
	}
}

// failLookups gives a topic an error in every Metadata response to the process.
func (p *process) failLookups(topic string, err *kerr.Error) *faultnet.Injection {
	return p.net.Inject(faultnet.Fault{
		Key: int16(kmsg.Metadata), Node: faultnet.Any, Action: faultnet.Rewrite, Times: faultnet.Forever,
		Edit: func(_ kmsg.Request, resp kmsg.Response) {
			topics := resp.(*kmsg.MetadataResponse).Topics
			for i := range topics {
				if name := topics[i].Topic; name != nil && *name == topic {
					topics[i].ErrorCode = err.Code
				}
			}
		},
	})
}

func TestNewRejectsOptionsByName(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		p, topics := k.process(), []string{k.in}
		rejects := func(names string, in txnloop.Source, opts ...txnloop.Opt) {
			_, err := txnloop.New(p.nc, in, k.mirror, opts...)
			require.ErrorAs(k, err, new(*txnloop.Error), names)
			for name := range strings.FieldsSeq(names) {
				require.ErrorContains(k, err, name)
			}
		}
		rejects("SeedBrokers ConsumerGroup ConsumeTopics DisableAutoCommit AutoCommitMarks BlockRebalanceOnPoll KeepControlRecords RebalanceTimeout TransactionalID",
			txnloop.ConsumerGroup("g", topics, kgo.SeedBrokers("x"), kgo.ConsumerGroup("x"), kgo.ConsumeTopics("x"), kgo.DisableAutoCommit(), kgo.AutoCommitMarks(),
				kgo.BlockRebalanceOnPoll(), kgo.KeepControlRecords(), kgo.RebalanceTimeout(time.Minute), kgo.TransactionalID("x")))
		rejects("Topics ImplicitAcks AutoRenew ReleaseOnAbort MaxRecords", txnloop.ShareGroup("g", topics,
			shareconsumer.Topics("x"), shareconsumer.ImplicitAcks(), shareconsumer.AutoRenew(), shareconsumer.ReleaseOnAbort(), shareconsumer.MaxRecords(1)))
		rejects("ManualFlushing SessionOpts TransactionTimeout", k.source(), txnloop.ProducerOpts(kgo.ManualFlushing(), producer.SessionOpts(), kgo.TransactionTimeout(time.Minute)))
		rejects("RequiredAcks", k.source(), txnloop.ProducerOpts(kgo.RequiredAcks(kgo.LeaderAck())))
		rejects("Members Concurrency MaxBufferedBytes MaxRecords HandlerTimeout CommitEvery RetryFor StopTimeout DeadLetters", k.source(),
			txnloop.Members(0), txnloop.Concurrency(0), txnloop.MaxBufferedBytes(0), txnloop.MaxRecords(0), txnloop.HandlerTimeout(0), txnloop.CommitEvery(-1), txnloop.RetryFor(-1), txnloop.StopTimeout(-1), txnloop.DeadLetters(""))
		rejects("Concurrency MaxBufferedBytes MaxRecords HandlerTimeout", k.source(),
			txnloop.Concurrency(-1), txnloop.MaxBufferedBytes(-1), txnloop.MaxRecords(1<<30+1), txnloop.HandlerTimeout(8*24*time.Hour))
		rejects("DeadLetters", k.source(), txnloop.DeadLetters(k.in))
		rejects("ProducerLinger ProducerOpts", txnloop.ConsumerGroup("g", topics, kgo.ProducerLinger(0)))
		rejects("MinBytes", txnloop.ShareGroup("g", topics, shareconsumer.MinBytes(-1)))
		rejects("regular", txnloop.ConsumerGroup("g", []string{"("}, kgo.ConsumeRegex()))
		rejects("topics", txnloop.ConsumerGroup("g", nil))
		rejects("name", txnloop.ShareGroup("", topics))
		rejects("nil", nil)
		rejects("nil", k.source(), nil)
		rejects("nil", txnloop.ConsumerGroup("g", topics, nil))
		_, err := txnloop.New(nil, k.source(), k.mirror)
		require.ErrorContains(k, err, "netclient")
		_, err = txnloop.New(p.nc, k.source(), txnloop.Each(nil))
		require.ErrorContains(k, err, "handler")
		_, err = txnloop.New(p.nc, k.source(), k.mirror)
		require.NoError(k, err)
		require.Empty(k, p.net.Log(), "New does no I/O")
	})
}

func TestBrokerThatCannotFenceOffsetsIsRejected(t *testing.T) {
	k := testkit.Embedded.Start(t, 1, kfake.MaxVersions(kversion.V2_4_0()))
	l, err := txnloop.New(k.Client(), txnloop.ConsumerGroup("g", []string{k.Topic}), new(kit).mirror)
	require.NoError(t, err)
	require.ErrorContains(t, l.Run(k.Within(10*time.Second)), "Kafka 2.5")
}

func TestNewShareGroupNeedsNoSetUp(t *testing.T) {
	on(t, []setup{withClaims, kafkaShare}, 1, func(k *kit) {
		k.group += "-new"
		k.produce(3)
		k.produceInTransaction(2, kgo.TryAbort)
		k.produce(1)
		k.process().run(txnloop.ShareGroup(k.group, []string{k.in}, shareconsumer.ClaimLog("claims-"+k.group)), k.mirror)
		k.finished()
	})
}

func TestShareGroupWithProgressMustChooseItsStart(t *testing.T) {
	on(t, []setup{withClaims, kafkaShare}, 1, func(k *kit) {
		k.group += "-old"
		k.produce(3)
		k.moveGroupTo(0)
		require.ErrorIs(k, k.run(k.mirror).wait(), txnloop.ErrGroupNotSetUp)
		k.config(map[string]string{"share.auto.offset.reset": "latest"})
		k.run(k.mirror)
		k.finished()
	})
}
