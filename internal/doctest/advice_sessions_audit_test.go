package doctest_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestGoroutineThatOutlivesCommitLosesItsRecord(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("orders-0")
		p := e.begin(session, "tea")
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			time.Sleep(time.Second) // the bubble's clock
			p.Produce(t.Context(), orderRecord("cake"), nil)
		}()
		if isFollowed {
			<-stopped
		}
		require.NoError(t, session.Commit(t.Context()))
		<-stopped
		e.requireOrders(ifFollowed(isFollowed, "tea cake", "tea"))
	})
}

func TestPublisherIsClosedAfterItsRequestHandlers(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		pub := e.publisher(publisher.Sessions(2))
		returned := make(chan struct{})
		var requestErr error
		go func() {
			defer close(returned)
			time.Sleep(time.Second) // the bubble's clock
			requestErr = pub.Publish(t.Context(), orderRecord("tea"))
		}()
		if isFollowed {
			<-returned
		}
		require.NoError(t, pub.Close(t.Context()))
		<-returned
		require.Equal(t, isFollowed, requestErr == nil, "%v", requestErr)
		e.requireOrders(ifFollowed(isFollowed, "tea", ""))
	})
}

// The first recovery commits and initializes, and dies before its next checkpoint.
func TestSecondRecoveryFromACheckpointNeedsTheWholePreparedTxn(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		saved := e.crashAfterPrepare("tea")
		commitCheckpoint := func() error {
			if isFollowed {
				return resume(e.timeout(time.Minute), e.nc, saved)
			}
			return resumeFromEpoch(e.timeout(time.Minute), e.nc, saved.TransactionalID, saved.ProducerID, saved.ProducerEpoch)
		}
		require.NoError(t, commitCheckpoint())
		e.initialized(saved.TransactionalID)
		require.ErrorIs(t, commitCheckpoint(), ifFollowed(isFollowed, nil, txnsession.ErrOutcomeLost))
		e.requireOrders("tea")
	})
}

func TestCleanUpThatComparesWholeValuesAbortsASavedTransaction(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		saved := e.crashAfterPrepare("sink-saved")
		committer, err := txnsession.NewCommitter(e.nc)
		require.NoError(t, err)
		if isFollowed {
			require.NoError(t, abortUnsaved(t.Context(), committer, pendingOnly{txns: []txnsession.PreparedTxn{saved}}, "sink-"))
		} else {
			left, err := committer.Leftovers(t.Context(), "sink-")
			require.NoError(t, err)
			left = slices.DeleteFunc(left, func(l txnsession.Leftover) bool {
				return l.PreparedTxn == saved || l.PreparedTxn.String() == saved.String()
			})
			require.NoError(t, committer.AbortLeftovers(t.Context(), left).FirstErr())
		}
		require.Equal(t, !isFollowed, txnsession.IsNotCommitted(resume(t.Context(), e.nc, saved)))
		e.requireOrders(ifFollowed(isFollowed, "sink-saved", ""))
	})
}

// Save has stored the transaction, and only lost its response.
func TestBatchThatIsPreparedAgainAfterAFailedSaveIsDuplicated(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		db := newBatchTable()
		db.due, db.saveErr = []string{"tea"}, errDown
		pool := e.writer(db, "writer")
		require.ErrorIs(t, e.prepare(pool, db, "tea"), errDown)
		db.saveErr = nil
		if !isFollowed {
			require.NoError(t, e.prepare(pool, db, "tea"))
		}
		require.NoError(t, pool.Close(t.Context()))
		e.writer(db, "writer")
		require.Empty(t, db.due)
		e.requireCommitted("orders", slices.Repeat([]string{"tea"}, ifFollowed(isFollowed, 1, 2))...)
	})
}

// The order matters to a consumer that assigns its partitions itself. A group's member never rewinds forward.
func TestPollsOfOnePartitionAreRewoundLatestFirst(t *testing.T) {
	for name, isMember := range map[string]bool{"member": true, "assigned": false} {
		t.Run(name, func(t *testing.T) {
			besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
				e.write("tea", "cake")
				opts := append(e.cluster.Opts(), kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
				if isMember {
					opts = append(opts, kgo.ConsumerGroup("g"), kgo.DisableAutoCommit())
				}
				consumer, err := kgo.NewClient(opts...)
				require.NoError(t, err)
				defer consumer.Close()
				session := e.initialized("biller")
				require.NoError(t, session.Begin(t.Context()))
				polls := make([]txnsession.Polled, 2)
				for i := range polls {
					polls[i] = txnsession.PolledBy(consumer, consumer.PollRecords(t.Context(), 1))
					require.NoError(t, session.SendOffsets(t.Context(), polls[i].Offsets, ifFollowed(isMember, polls[i].Group, txnsession.Unfenced("g"))))
				}
				require.NoError(t, session.Abort(t.Context()))
				if isFollowed {
					slices.Reverse(polls)
				}
				for _, polled := range polls {
					polled.Rewind()
				}
				require.Equal(t, ifFollowed(isFollowed || isMember, "tea cake", "cake"), e.polledValues(consumer))
			})
		})
	}
}

func TestPolledByAfterForwardingHasTheOffsetsOfTheOutput(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("biller")
		require.NoError(t, e.begin(session).ProduceSync(t.Context(), &kgo.Record{Topic: "bills"}).FirstErr())
		require.NoError(t, session.Commit(t.Context())) // the output is ahead of the input
		e.write("tea")
		consumer := e.ordersMember(kgo.DisableAutoCommit())
		defer consumer.Close()
		fetches := consumer.PollFetches(t.Context())
		var polled txnsession.Polled
		if isFollowed {
			polled = txnsession.PolledBy(consumer, fetches)
		}
		order := fetches.Records()[0]
		order.Topic = "bills"
		require.NoError(t, e.begin(session).ProduceSync(t.Context(), order).FirstErr())
		if !isFollowed {
			polled = txnsession.PolledBy(consumer, fetches)
		}
		require.EqualValues(t, ifFollowed(isFollowed, 1, 3), polled.Offsets["orders"][0].Offset)
		require.Equal(t, isFollowed, session.SendOffsets(t.Context(), polled.Offsets, polled.Group) == nil)
	})
}

func TestForwardedRecordReturnsToItsInputUnlessItsTopicIsSet(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		consumer := e.ordersMember(kgo.DisableAutoCommit())
		defer consumer.Close()
		order := consumer.PollFetches(t.Context()).Records()[0]
		if isFollowed {
			order.Topic = "bills"
		}
		session := e.initialized("biller")
		bills, err := producer.For(session, kgo.DefaultProduceTopic("bills"))
		require.NoError(t, err)
		require.NoError(t, session.Begin(t.Context()))
		bills.Produce(t.Context(), order, nil)
		require.NoError(t, session.Commit(t.Context()))
		e.requireCommitted("bills", ifFollowed(isFollowed, []string{"tea"}, nil)...)
		e.requireCommitted("orders", slices.Repeat([]string{"tea"}, ifFollowed(isFollowed, 1, 2))...)
	})
}

// The consumer is waiting in a fetch of "orders" when it gets a second topic's partition from the same broker.
func TestLowFetchMaxWaitSpeedsUpANewlyAssignedPartition(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		consumer := e.ordersMember(ifFollowed(isFollowed, []kgo.Opt{kgo.FetchMaxWait(100 * time.Millisecond)}, nil)...)
		defer consumer.Close()
		require.NoError(t, e.nc.KgoClient().ProduceSync(t.Context(), &kgo.Record{Topic: "bills"}).FirstErr())
		e.write("tea")
		require.Equal(t, 1, consumer.PollFetches(t.Context()).NumRecords())
		synctest.Wait() // until the next fetch is waiting at the broker
		consumer.AddConsumeTopics("bills")
		began := time.Now()
		require.Equal(t, 1, consumer.PollFetches(t.Context()).NumRecords())
		require.Equal(t, isFollowed, time.Since(began) < 4*time.Second, "it took %v", time.Since(began))
	}, txntest.NumBrokers(1))
}

// Another member is in a long transaction, and holds up the rebalance that a third one has started.
func TestLeaveGroupContextLimitsTheWaitForAnotherMember(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		join := func() *kgo.Client {
			return e.ordersMember(kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll(), kgo.Balancers(kgo.RangeBalancer()))
		}
		e.write("tea")
		busy := join()
		defer busy.CloseAllowingRebalance()
		require.Equal(t, 1, busy.PollFetches(t.Context()).NumRecords())
		finish := time.AfterFunc(30*time.Second, busy.AllowRebalance)
		defer finish.Stop()
		leaving := join()
		defer leaving.Close()
		time.Sleep(5 * time.Second) // the bubble's clock
		groups, err := kadm.NewClient(e.nc.KgoClient()).DescribeGroups(t.Context(), "g")
		require.NoError(t, err)
		require.Equal(t, "PreparingRebalance", groups["g"].State)

		began := time.Now()
		leaving.AllowRebalance()
		if isFollowed {
			require.ErrorIs(t, leaving.LeaveGroupContext(e.timeout(time.Second)), context.DeadlineExceeded)
		} else {
			leaving.Close()
		}
		require.Equal(t, isFollowed, time.Since(began) < 10*time.Second, "it took %v", time.Since(began))
	})
}

func TestOrderIsPublishedAgainOnlyIfWasPlacedIsFalse(t *testing.T) {
	const outage = 40 * time.Second
	for name, timeout := range map[string]time.Duration{"committed late": 2 * outage, "timed out": outage / 4} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				orders, err := state.NewView(e.nc, "orders", state.Bytes())
				require.NoError(t, err)
				running, stop := context.WithCancel(t.Context())
				stopped := make(chan error)
				go func() { stopped <- orders.Run(running) }()
				defer func() {
					stop()
					require.NoError(t, <-stopped)
				}()
				pub := e.publisher(publisher.Sessions(2), publisher.SessionOpts(txnsession.TransactionTimeout(timeout)))
				place := func(ctx context.Context) error {
					return pub.Publish(ctx, &kgo.Record{Topic: "orders", Key: []byte("1"), Value: []byte("tea")})
				}
				recovery := time.AfterFunc(outage, e.cut(kmsg.EndTxn, txntest.CutBefore).Remove)
				defer recovery.Stop()
				require.True(t, txnsession.IsOutcomeUnknown(place(e.timeout(time.Second))))

				isPlaced, err := wasPlaced(t.Context(), orders, []byte("1"))
				require.NoError(t, err)
				require.Equal(t, timeout > outage, isPlaced)
				time.Sleep(outage) // the bubble's clock
				if !isPlaced {
					require.NoError(t, place(t.Context()))
				}
				e.requireOrders("tea")
			})
		})
	}
}
