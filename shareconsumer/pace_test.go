package shareconsumer_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// pollSizes polls some times, works on each batch for as long as took says, and returns the sizes of the batches.
func (s *shop) pollSizes(c *shareconsumer.Consumer, limit, polls int, took func(records int) time.Duration) (sizes []int) {
	for range polls {
		batch, err := c.Poll(s.Within(time.Minute), limit)
		require.NoError(s.T, err)
		sizes = append(sizes, len(batch.Records))
		bubble.Pass(took(len(batch.Records)))
		c.MarkAcks(kgo.AckAccept, batch.Records...)
	}
	return sizes
}

func perRecord(d time.Duration) func(int) time.Duration {
	return func(records int) time.Duration { return time.Duration(records) * d }
}

// available returns how many records another member gets now. It accepts them.
func (s *shop) available() int {
	other := s.member(shareconsumer.MaxRecords(500))
	records := len(s.pollFor(time.Second, other, accept))
	require.NoError(s.T, other.Close(s.T.Context()))
	return records
}

func TestPollReturnsWhatTheApplicationCanFinishSoon(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		opts  []shareconsumer.Opt
		limit int
		took  func(int) time.Duration
		want  []int
	}{
		"quick":             {took: perRecord(10 * time.Microsecond), want: []int{1, 17, 289, 1500}},
		"slow":              {took: perRecord(40 * time.Second), want: []int{1, 1, 2, 1, 1}},
		"a bulk load":       {took: func(int) time.Duration { return 3 * time.Second }, want: []int{1, 1, 2, 8, 32, 128}},
		"Poll with a limit": {limit: 100, took: perRecord(time.Second), want: []int{100, 100}},
		"MaxRecords":        {opts: []shareconsumer.Opt{shareconsumer.MaxRecords(70)}, took: perRecord(time.Second), want: []int{70, 70}},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				for range 20 {
					s.order(100)
				}
				c := s.member(append(tc.opts, shareconsumer.AutoRenew())...)
				require.Equal(t, tc.want, s.pollSizes(c, tc.limit, len(tc.want), tc.took))
			})
		})
	}
}

// Locks of 15 s are the shortest that Kafka allows by default. They halve the time that a batch should take.
func TestShortLocksShrinkOnlyBatchesWhoseTimeDependsOnTheirSize(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		took func(int) time.Duration
		want []int
	}{
		"slow records":  {perRecord(100 * time.Millisecond), []int{1, 9, 18, 9}},
		"a slow commit": {func(int) time.Duration { return 700 * time.Millisecond }, []int{1, 2, 8, 32, 128}},
		"a bulk load":   {func(int) time.Duration { return 3 * time.Second }, []int{1, 1, 2, 8, 32, 128}},
		"a bulk load that 64 records would take past the locks": {
			func(records int) time.Duration { return 5*time.Second + time.Duration(records)*200*time.Millisecond }, []int{1, 1, 2, 8, 25},
		},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.order(1000)
				require.Equal(t, tc.want, s.pollSizes(s.member(), 0, len(tc.want), tc.took))
			}, txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"group.share.record.lock.duration.ms": "15000"})))
		})
	}
}

// docs/reference/share-groups.md advises AutoRenew if one record takes more than half of the lock duration.
func TestTrialOfTwoLongJobsKeepsItsLocksOnlyWithAutoRenew(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string][]shareconsumer.Opt{"followed": {shareconsumer.AutoRenew()}, "ignored": nil} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.order(4)
				c := s.plain(s.process(), opts...)
				require.Equal(t, []int{1, 1, 2}, s.pollSizes(c, 0, 3, perRecord(20*time.Second)))
				repeated := s.acceptAll(c)
				require.Len(t, repeated, bubble.IfFollowed(opts != nil, 0, 2))
			})
		})
	}
}

func TestPaceIsTheSameHoweverRecordsAreAccepted(t *testing.T) {
	t.Parallel()
	for name, isImplicit := range map[string]bool{"in a transaction": false, "implicitly": true} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.order(100)
				option := bubble.IfFollowed(isImplicit, shareconsumer.ImplicitAcks(), shareconsumer.AutoRenew())
				c, session := s.member(option), s.Initialized("biller")
				for _, want := range []int{1, 1, 2, 8, 32} {
					batch, err := c.Poll(s.Within(time.Minute), 0)
					require.NoError(t, err)
					require.Len(t, batch.Records, want)
					bubble.Pass(3 * time.Second) // a bulk load
					if !isImplicit {
						require.NoError(t, session.Begin(t.Context()))
						require.NoError(t, c.AcknowledgeTransactionally(t.Context(), session, shareconsumer.Accept(batch.Records...)...))
						require.NoError(t, session.Commit(t.Context()))
					}
				}
			})
		})
	}
}

func TestBulkLoadReachesLargeBatchesOnManyBrokers(t *testing.T) {
	t.Parallel()
	for name, busy := range map[string]int32{"three are busy": 3, "one is busy": 1} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				_, err := s.admin.UpdatePartitions(t.Context(), 6, "orders")
				require.NoError(t, err)
				writer := s.Kgo(kgo.RecordPartitioner(kgo.ManualPartitioner()))
				for p := range int32(6) {
					require.NoError(t, s.Cluster.MoveLeader("orders", p, p))
				}
				for n := range int32(6000) {
					writer.Produce(t.Context(), &kgo.Record{Topic: "orders", Partition: n % busy}, nil)
				}
				require.NoError(t, writer.Flush(t.Context()))
				sizes := s.pollSizes(s.member(), 0, 12, func(int) time.Duration { return 3 * time.Second })
				require.Greater(t, slices.Max(sizes), 200, "%v", sizes)
			}, txntest.NumBrokers(6))
		})
	}
}

func TestPollWithALimitRecoversFromExpiredLocks(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		for range 30 {
			s.order(100)
		}
		c := s.plain(s.process())
		s.pollSizes(c, 100, 1, perRecord(0))
		s.pollSizes(c, 100, 1, func(int) time.Duration { return 35 * time.Second })
		sizes := s.pollSizes(c, 100, 8, func(int) time.Duration { return 3 * time.Second })
		require.Less(t, sizes[0], 100, "the buffered records have expired")
		require.Contains(t, sizes, 100)
	})
}

func TestSmallPollsLockAtMost500(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		for range 19 {
			s.order(100)
		}
		s.pollSizes(s.member(), 100, 2, perRecord(0))
		require.Equal(t, 1900-100-500, s.available())
	})
}

func TestWorkerThatJoinsGetsTheJobsThatAnotherHasNotBegun(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order(400)
		c := s.member(shareconsumer.AutoRenew())
		s.pollSizes(c, 1, 3, perRecord(10*time.Second))
		s.next(c)
		require.Equal(t, 396, s.available())
	})
}

// Kafka locks a producer's whole batch unless the fetch forbids that, which needs Kafka 4.2.
func TestFirstFetchLocksOneRecordOfABatch(t *testing.T) {
	each(t, func(k *kit) {
		k.write("a", "b", "c")
		c := k.consumer()
		k.poll(c, 1)[0].Ack(kgo.AckAccept)
		require.NoError(k, c.Close(k.Ctx()))
		for _, r := range k.poll(k.consumer(), 2) {
			wasLocked := r.DeliveryCount() > 1
			require.True(k, !wasLocked || k.old(), "the first member has locked offset %d", r.Offset)
		}
	})
}

// Its transaction may have timed out, and would do so again.
func TestBatchThatFailsSlowlyComesBackSmaller(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order(400)
		c := s.member(shareconsumer.AutoRenew())
		s.pollSizes(c, 0, 2, perRecord(0))
		for _, tc := range []struct {
			took time.Duration
			want int
		}{{0, 289}, {time.Minute, 289}, {0, 10}} {
			batch, err := c.Poll(s.Within(time.Minute), 0)
			require.NoError(t, err)
			require.Len(t, batch.Records, tc.want)
			bubble.Pass(tc.took)
			batch.Rewind()
		}
	})
}

func TestJobsInGoroutinesAreNotFetchedOneByOne(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		const jobs = 1000
		s.order(jobs)
		var running sync.WaitGroup
		defer running.Wait()
		c := s.member(shareconsumer.AutoRenew())
		for range jobs {
			r := s.next(c)
			running.Go(func() {
				<-time.After(10 * time.Second) // the job
				accept(r)
			})
		}
		require.Less(t, s.Cluster.Requests(int16(kmsg.ShareFetch)), jobs/10)
	})
}

// The dispatcher's Poll waits for an hour, during which the jobs end.
func TestWaitingInPollIsNoWork(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order(18)
		c := s.member()
		s.pollSizes(c, 0, 1, perRecord(0))
		batch, err := c.Poll(s.Within(time.Minute), 0)
		require.NoError(t, err)
		time.AfterFunc(time.Millisecond, func() { c.MarkAcks(kgo.AckAccept, batch.Records...) })
		_, err = c.Poll(s.Within(time.Hour), 0)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		bubble.Pass(time.Second) // the last fetch ends
		s.order(400)
		require.Equal(t, []int{289}, s.pollSizes(c, 0, 1, perRecord(0)))
	})
}

func TestFetchesKeepWithinMaxBytesOnceDecompressed(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		writer := s.Kgo(kgo.ProducerBatchCompression(kgo.ZstdCompression()))
		for range 100 {
			require.NoError(t, writer.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: make([]byte, 100<<10)}).FirstErr())
		}
		sizes := s.pollSizes(s.member(shareconsumer.MaxBytes(1<<20)), 0, 6, perRecord(0))
		require.Equal(t, 10, slices.Max(sizes))
	}, txntest.NumBrokers(1))
}

func TestRecordsBehindASlowOneAreReleasedOnce(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		opts       []shareconsumer.Opt
		hasOther   bool
		limit      string
		isReleased bool
	}{
		"beside an idle member":     {hasOther: true, limit: "5", isReleased: true},
		"alone":                     {limit: "5"},
		"with a low delivery limit": {hasOther: true, limit: "3"},
		"with MaxRecords":           {opts: []shareconsumer.Opt{shareconsumer.MaxRecords(200)}, hasOther: true, limit: "5"},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.order(118)
				c := s.member(append(tc.opts, shareconsumer.AutoRenew())...)
				for range 18 {
					accept(s.next(c))
				}
				require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), s.Client, shopGroup, map[string]string{"share.delivery.count.limit": tc.limit}))
				slow := s.next(c)
				var redelivered atomic.Int32
				finish := func(r *shareconsumer.Record) {
					redelivered.Add(r.DeliveryCount() - 1)
					accept(r)
				}
				if tc.hasOther {
					s.pollFor(20*time.Second, s.member(), finish)
				} else {
					bubble.Pass(20 * time.Second)
				}
				want := bubble.IfFollowed(tc.isReleased, 99, 0)
				require.EqualValues(t, want, redelivered.Load())
				accept(slow)
				require.Len(t, s.pollFor(time.Second, c, finish), 99-want)
				require.EqualValues(t, want, redelivered.Load())
			})
		})
	}
}

func TestBacklogIsFetchedWhileTheApplicationWorks(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ orders, fetchesAhead int }{"a backlog": {6000, 1}, "caught up": {600, 0}} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				for range tc.orders / 100 {
					s.order(100)
				}
				c := s.member()
				s.pollSizes(c, 0, 3, perRecord(0))
				before := s.Cluster.Requests(int16(kmsg.ShareFetch))
				s.pollSizes(c, 0, 1, func(int) time.Duration { return 100 * time.Millisecond })
				require.Equal(t, 1+tc.fetchesAhead, s.Cluster.Requests(int16(kmsg.ShareFetch))-before)
			}, txntest.NumBrokers(1))
		})
	}
}
