package shareconsumer_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

const saysRecovering = "passed records that were never finished"

func TestDroppedRecordsComeBackOnce(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		dropped := s.drop(20)
		c := s.member()
		got := s.pollFor(time.Minute, c, func(r *shareconsumer.Record) {
			require.Equal(t, int32(6), r.DeliveryCount())
			require.NoError(t, c.Renew(t.Context(), r))
			accept(r)
		})
		require.ElementsMatch(t, dropped, got)
		require.NoError(t, c.Close(t.Context()))
		require.Empty(t, s.acceptAll(s.member()))
		require.Equal(t, 1, s.said.Count(saysRecovering))
		require.Zero(t, s.said.Count(saysLastDelivery))
	})
}

func TestRecoveredRecordReturnsUntilItIsFinished(t *testing.T) {
	for name, fail := range map[string]func(*shop, *shareconsumer.Consumer, *shareconsumer.Record){
		"released": func(_ *shop, _ *shareconsumer.Consumer, r *shareconsumer.Record) { r.Ack(kgo.AckRelease) },
		"rewound": func(_ *shop, _ *shareconsumer.Consumer, r *shareconsumer.Record) {
			shareconsumer.Batch{Records: []*shareconsumer.Record{r}}.Rewind()
		},
		"forgotten": func(*shop, *shareconsumer.Consumer, *shareconsumer.Record) {},
		"aborted": func(s *shop, c *shareconsumer.Consumer, r *shareconsumer.Record) {
			session := s.Initialized("failing")
			s.Begin(session)
			require.NoError(s.T, c.AcknowledgeTransactionally(s.T.Context(), session, shareconsumer.Accept(r)...))
			require.NoError(s.T, session.Abort(s.T.Context()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.drop(1)
				c := s.plain(s.Client, shareconsumer.ClaimLog(shopLog))
				fail(s, c, s.next(c))
				r := s.next(c)
				session := s.Initialized("worker")
				s.Begin(session)
				ack := txnsession.ShareAck{TopicID: r.TopicID, First: r.Offset, Last: r.Offset, Status: kgo.AckAccept}
				require.NoError(t, session.AddShareAcks(t.Context(), c.GroupMetadata(), []txnsession.ShareAck{ack}))
				require.NoError(t, session.Commit(t.Context()))
				require.Empty(t, s.acceptAll(c))
			})
		})
	}
}

func TestAutoRenewKeepsARecoveredRecordWithItsWorker(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.drop(1)
		c := s.member(shareconsumer.AutoRenew())
		r := s.next(c)
		require.Empty(t, s.pollFor(90*time.Second, c, accept))
		accept(r)
		require.Empty(t, s.acceptAll(c))
	})
}

// One of the records may be what kills the process, and would take its whole batch with it.
func TestRecoveredRecordsComeAloneUntilSomeSucceed(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.drop(12)
		c := s.member()
		var sizes []int
		for _, status := range []kgo.AckStatus{kgo.AckRelease, kgo.AckAccept, kgo.AckAccept, kgo.AckRelease, kgo.AckAccept} {
			batch, err := c.Poll(s.Within(time.Minute), 0)
			require.NoError(t, err)
			sizes = append(sizes, len(batch.Records))
			c.MarkAcks(status, batch.Records...)
			_, err = c.FlushAcks(t.Context())
			require.NoError(t, err)
		}
		require.Equal(t, []int{1, 1, 2, 4, 1}, sizes)
	})
}

func TestOneMemberSearchesATopic(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		dropped := s.drop(5)
		ctx, stop := context.WithCancel(t.Context())
		got := make(chan string, 100)
		var members sync.WaitGroup
		for range 6 {
			c := s.member()
			members.Go(func() {
				for r, err := range c.Records(ctx) {
					if err == nil {
						accept(r)
						got <- string(r.Value)
					}
				}
			})
		}
		bubble.Pass(30 * time.Second)
		before := s.Cluster.Requests(int16(kmsg.DescribeShareGroupOffsets))
		bubble.Pass(100 * time.Second)
		searches := s.Cluster.Requests(int16(kmsg.DescribeShareGroupOffsets)) - before
		stop()
		members.Wait()
		require.GreaterOrEqual(t, searches, 10)
		require.LessOrEqual(t, searches, 22, "one search every 5 to 10 s, and a checkpoint")
		close(got)
		var values []string
		for v := range got {
			values = append(values, v)
		}
		require.Subset(t, values, dropped)
	})
}

// The process is killed as soon as the broker has its acknowledgements.
func TestRecordsThatAreFinishedOutsideATransactionNeverComeBack(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order(2)
		nc := s.process()
		c := s.plain(nc, shareconsumer.ClaimLog(shopLog))
		s.next(c).Ack(kgo.AckAccept)
		s.next(c).Ack(kgo.AckReject)
		results, err := c.FlushAcks(t.Context())
		require.NoError(t, err)
		require.NoError(t, results.FirstErr())
		nc.Close()
		bubble.Pass(time.Minute) // until the group has no members
		require.Equal(t, int64(2), s.startOffset())
		require.Empty(t, s.acceptAll(s.member()))
		require.Zero(t, s.said.Count(saysRecovering))
	})
}

func TestMarkWaitsForItsNote(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order(1)
		c := s.member()
		r := s.next(c)
		writes := s.Cut(kmsg.Produce, txntest.CutBefore)
		accept(r)
		require.Empty(t, s.pollFor(10*time.Second, c, accept))
		require.Positive(t, writes.Hits())
		require.LessOrEqual(t, s.startOffset(), int64(0))

		writes.Remove()
		results, err := c.FlushAcks(s.Within(time.Minute))
		require.NoError(t, err)
		require.NoError(t, results.FirstErr())
		require.Equal(t, int64(1), s.startOffset())
	})
}

func TestMarkFailsIfItsNoteIsRejected(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order(1)
		c := s.member()
		r := s.next(c)
		_, err := s.admin.DeleteTopic(t.Context(), shopLog)
		require.NoError(t, err)
		accept(r)
		results, err := c.FlushAcks(s.Within(time.Minute))
		require.NoError(t, err)
		require.Error(t, results.FirstErr())
		require.LessOrEqual(t, s.startOffset(), int64(0))
	})
}

// docs/reference/claim-log.md has these steps.
func TestSkippedRecordsStopTheMembersUntilSomebodyDecides(t *testing.T) {
	for name, tc := range map[string]struct {
		decide func(*shop) error
		want   []string
	}{
		"MarkSkipped": {func(s *shop) error {
			return shareconsumer.MarkSkipped(s.T.Context(), s.Client, shopLog, shopGroup, "orders")
		}, []string{"3"}},
		"MarkDropped": {func(s *shop) error {
			return shareconsumer.MarkDropped(s.T.Context(), s.Client, shopLog, shopGroup, "orders")
		}, []string{"1", "2", "3"}},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.order(1)
				s.acceptAll(s.member())
				s.order(3)
				s.moveTo(3)
				c := s.member()
				require.ErrorIs(t, s.firstError(c), shareconsumer.ErrClaimLogConfig)
				require.ErrorContains(t, c.Err(), `between offsets 1 and 2 of partition 0 of topic "orders"`)
				require.ErrorContains(t, c.Err(), "ktxn claims skip")
				require.ErrorContains(t, c.Err(), "ktxn claims recover")
				require.Zero(t, c.GroupMetadata().MemberEpoch)

				require.NoError(t, tc.decide(s))
				require.ElementsMatch(t, tc.want, s.acceptAll(c))
			})
		})
	}
}

// finishAllBut writes ten orders, and leaves one of them unfinished in a stopped group.
func (s *shop) finishAllBut(stuck int64) {
	s.order(10)
	c := s.member(shareconsumer.AutoRenew())
	s.pollFor(10*time.Second, c, func(r *shareconsumer.Record) {
		if r.Offset != stuck {
			accept(r)
		}
	})
	require.NoError(s.T, c.Close(s.T.Context()))
}

func (s *shop) markSkipped(partitions ...int32) {
	require.NoError(s.T, shareconsumer.MarkSkipped(s.T.Context(), s.Client, shopLog, shopGroup, "orders", partitions...))
}

// The move makes Kafka forget that the later records are finished, as a rewind does.
func TestStuckRecordCanBeSkippedBelowFinishedOnes(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.finishAllBut(2)
		s.moveTo(3)
		c := s.member()
		require.ErrorContains(t, s.firstError(c), `"ktxn claims skip" or call MarkSkipped for that partition`)

		s.markSkipped(0)
		later := s.order(1)
		require.Equal(t, later, s.acceptAll(c))
	})
}

// The second move leaves the group as a member does that is killed while it passes the finished records again.
func TestMemberStartsWhileTheGroupCatchesUpAfterASkip(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.finishAllBut(2)
		s.moveTo(3)
		s.markSkipped()
		s.moveTo(6)
		later := s.order(1)
		require.Equal(t, later, s.acceptAll(s.member()))
	})
}

func TestSkipThatWentTooFarCanBeCorrected(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.finishAllBut(2)
		s.moveTo(6)
		s.markSkipped()
		s.moveTo(3)
		s.markSkipped()
		later := s.order(1)
		require.Equal(t, later, s.acceptAll(s.member()))
	})
}

// The first skip finds nothing forgotten, so it does not excuse the move that follows.
func TestSkipExcusesNoLaterMove(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.finishAllBut(2)
		s.markSkipped()
		s.moveTo(3)
		require.ErrorContains(t, s.firstError(s.member()), "begins at offset 3, and is done up to offset 9")
	})
}

func TestRewindAfterTheGroupHasCaughtUpIsARewind(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.finishAllBut(2)
		s.moveTo(3)
		s.markSkipped()
		s.finishAllBut(12)
		s.moveTo(12)
		require.ErrorContains(t, s.firstError(s.member()), "call BumpGeneration")
	})
}

func TestRewindToAnEarlierSkipIsStillARewind(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.drop(1)
		s.markSkipped()
		s.order(5)
		s.acceptAll(s.member())
		s.moveTo(1)
		require.ErrorContains(t, s.firstError(s.member()), "call BumpGeneration")
	})
}

func TestDroppedRecordCanBeSkipped(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.drop(1)
		s.markSkipped()
		later := s.order(1)
		require.Equal(t, later, s.acceptAll(s.member()))
	})
}

// Like an operator's skip, markers and aborted records leave offsets that no member has received twice.
func TestPassedOffsetsWithoutRecordsStopNoMember(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order(1)
		s.acceptAll(s.member())
		s.writeAborted("aborted")
		later := s.order(1)
		s.moveTo(3)
		require.Equal(t, later, s.acceptAll(s.member()))
	})
}

func TestRetentionIsReportedOnlyForUnfinishedRecords(t *testing.T) {
	const saysLost = "lost unprocessed"
	inShop(t, func(t *testing.T, s *shop) {
		s.Write("0", "1") // and a marker at offset 2
		c := s.member()
		accept(s.next(c))
		accept(s.next(c))
		require.NoError(t, c.Close(t.Context()))
		s.deleteBelow(3)
		s.order(1)
		require.Len(t, s.acceptAll(s.member()), 1)
		require.Empty(t, s.said.Lines(saysLost))

		s.order(2)
		s.deleteBelow(6)
		s.moveTo(6) // as Kafka does by itself
		s.order(1)
		require.Len(t, s.acceptAll(s.member()), 1)
		require.Equal(t, 1, s.said.Count(saysLost, "between offsets 4 and 5", "retention"))
	})
}

// The brokers report only how many offsets above the start are finished.
func TestRecordsThatAPredecessorHasAcceptedAreNotDropped(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		values := s.order(10)
		predecessor := s.plain(s.Client)
		for range values {
			if r := s.next(predecessor); r.Offset >= 5 {
				accept(r)
			}
		}
		require.NoError(t, predecessor.Close(t.Context()))
		require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), s.Client, shopLog, nil))
		require.ElementsMatch(t, values[:5], s.acceptAll(s.member()))
	})
}

func TestHealthyGroupRecoversNothing(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		c := s.member()
		for range 10 {
			s.Write("a", "b")
			require.Len(t, s.pollFor(4*time.Second, c, accept), 2)
		}
		require.Empty(t, s.acceptAll(c))
		require.Empty(t, s.said.Messages())
	})
}

// docs/reference/share-groups.md advises raising the limit.
func TestDroppedBatchAboveTheDecompressionLimitWaitsForAHigherOne(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		large := strings.Repeat("0", 100_000)
		require.NoError(t, s.Kgo().ProduceSync(t.Context(), bubble.Order(large)).FirstErr())
		nc, err := s.Cluster.NewClient(kgo.WithLogger(s.said), kgo.MaxDecompressBatchBytes(50_000))
		require.NoError(t, err)
		defer nc.Close()
		limited := s.plain(nc, shareconsumer.ClaimLog(shopLog))
		for _, err := range limited.Records(s.Within(4 * time.Minute)) {
			require.ErrorIs(t, err, kgo.ErrMaxDecompress)
		}
		require.NoError(t, limited.Close(t.Context()))
		require.Equal(t, int64(1), s.startOffset(), "Kafka has dropped it")
		require.Positive(t, s.said.Count("unable to check for records", "MaxDecompressBatchBytes"))
		require.Equal(t, []string{large}, s.acceptAll(s.member()))
	})
}

// A record that arrives between two of the start-up's requests must not look like one that a predecessor has finished.
func TestRecordsThatArriveDuringTheFirstStartAreProtected(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.choose("share.auto.offset.reset", "earliest")
		require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), s.Client, shopLog, nil))
		s.order(1)
		s.moveTo(0)
		producer := s.Kgo()
		for _, key := range []kmsg.Key{kmsg.ListOffsets, kmsg.DescribeShareGroupOffsets} {
			s.Cluster.Inject(txntest.Fault{Key: int16(key), Node: txntest.AnyNode, Times: -1, Action: txntest.Delay, Delay: time.Second})
		}
		producing, stop := context.WithCancel(t.Context())
		var producers sync.WaitGroup
		producers.Go(func() {
			for producer.ProduceSync(producing, bubble.Order("later")).FirstErr() == nil {
				bubble.Pass(300 * time.Millisecond)
			}
		})
		deliveries := 0
		s.pollFor(2*time.Minute, s.member(), func(r *shareconsumer.Record) {
			stop()
			if r.Offset == 0 && r.DeliveryCount() <= 5 {
				r.Ack(kgo.AckRelease)
				return
			}
			if r.Offset == 0 {
				deliveries++
			}
			accept(r)
		})
		stop()
		producers.Wait()
		require.Equal(t, 1, deliveries, "the dropped record comes back")
	})
}

func TestPartitionThatTheGroupHasNeverReadNeedsNoDecision(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.drop(1)
		_, err := s.admin.CreatePartitions(t.Context(), 1, "orders")
		require.NoError(t, err)
		require.NoError(t, shareconsumer.MarkDropped(t.Context(), s.process(), shopLog, shopGroup, "orders"))
		require.ErrorContains(t, shareconsumer.MarkSkipped(t.Context(), s.process(), shopLog, shopGroup, "orders", 1), "no start offset for partition 1")
	})
}

func TestMarkOfARecoveredRecordFailsAfterClose(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		dropped := s.drop(1)
		reported := make(chan error, 1)
		c := s.member(shareconsumer.OnAcks(func(results shareconsumer.AckResults) { reported <- results.FirstErr() }))
		r := s.next(c)
		require.NoError(t, c.Close(t.Context()))
		accept(r)
		require.Equal(t, dropped, s.acceptAll(s.member()))
		require.Len(t, reported, 1)
		require.ErrorIs(t, <-reported, shareconsumer.ErrClosed)
	})
}

// The mark waits behind a fetch, whose connection then breaks.
func TestRecordStaysFinishedIfItsMarkCannotBeSent(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order(2)
		c := s.member()
		r := s.next(c)
		s.next(c)
		fetches := s.Cluster.Inject(txntest.Fault{Key: int16(kmsg.ShareFetch), Node: txntest.AnyNode, Action: txntest.CutAfter, Delay: 5 * time.Second})
		require.Empty(t, s.pollFor(time.Second, c, accept))
		require.Equal(t, 1, fetches.Hits())
		accept(r)
		results, err := c.FlushAcks(s.Within(time.Minute))
		require.NoError(t, err)
		require.Len(t, results, 1)
		require.NoError(t, results.FirstErr())
		require.Equal(t, []string{"1"}, s.acceptAll(c), "only the record without a mark")
	})
}

// An application may act on a record only after its mark has succeeded, and rely on its return otherwise.
func TestRecordReturnsExactlyIfItsMarkFails(t *testing.T) {
	for name, opts := range map[string][]shareconsumer.Opt{"with a claim log": {shareconsumer.ClaimLog(shopLog)}, "without one": nil} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.order(1)
				c := s.plain(s.Client, opts...)
				r := s.next(c)
				bubble.Pass(40 * time.Second) // the lock expires
				accept(r)
				results, err := c.FlushAcks(s.Within(time.Minute))
				require.NoError(t, err)
				require.Len(t, results, 1)
				hasFailed := results.FirstErr() != nil
				require.Equal(t, opts == nil, hasFailed)
				require.Equal(t, hasFailed, len(s.acceptAll(c)) == 1)
			})
		})
	}
}
