package publisher_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// failuresOf starts a call every 100 ms for 20 s, each with a deadline of 2 s, and returns the errors of those that fail.
func (k *kit) failuresOf(pub *publisher.Publisher, newRecord func(i int32) *kgo.Record) (errs []error) {
	k.Helper()
	var calls []<-chan result
	for i := range int32(200) {
		calls = append(calls, start(k.Within(2*time.Second), pub, newRecord(i)))
		time.Sleep(100 * time.Millisecond) // the bubble's clock
	}
	for _, call := range calls {
		if r := <-call; r.err != nil {
			errs = append(errs, r.err)
		}
	}
	require.NotEmpty(k, errs)
	return errs
}

func toEachPartition(i int32) *kgo.Record { return record(i%partitions, "") }

// requireCause requires that the errors of calls that have missed their deadline name one of the causes.
func (k *kit) requireCause(errs []error, causes ...string) {
	k.Helper()
	for _, err := range errs {
		requireNotCommitted(k, err, context.DeadlineExceeded)
		require.Regexp(k, strings.Join(causes, "|"), err.Error())
		require.NotContains(k, err.Error(), context.Canceled.Error())
		require.NotErrorIs(k, err, context.Canceled)
		require.NotErrorIs(k, err, publisher.ErrRejected)
		require.False(k, txnsession.IsFatal(err), "%v", err)
	}
}

func (k *kit) answerAll(key kmsg.Key, code *kerr.Error) *faultnet.Injection {
	return k.Net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Answer, Code: code.Code})
}

func TestErrorsNameAnOutageOfAllBrokers(t *testing.T) {
	for name, idleFor := range map[string]time.Duration{"busy": 0, "unused IDs": 15 * time.Second, "evicted topic": time.Hour} {
		t.Run(name, func(t *testing.T) {
			inBothVersions(t, func(k *kit) {
				pub := k.publisher(kgo.MaxBufferedRecords(5))
				time.Sleep(idleFor) // the bubble's clock
				k.Net.DownAll()
				errs := k.failuresOf(pub, toEachPartition)
				k.requireCause(errs, "connection refused")
				for _, err := range errs {
					require.NotErrorAs(k, err, new(*kerr.Error), "no broker has sent a code")
				}
			})
		})
	}
}

func TestErrorsSayWhatSilentBrokersHoldUp(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		pub := k.publisher()
		for node := range int32(3) {
			require.NoError(k, k.cluster.FreezeNode(node))
		}
		k.requireCause(k.failuresOf(pub, toEachPartition), "has stalled", "no transaction could begin", "no response", "not in the transaction", "no broker is reachable")
	})
}

func TestErrorsNameAnUnavailableCoordinator(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.answerAll(kmsg.AddPartitionsToTxn, kerr.CoordinatorLoadInProgress)
		k.answerAll(kmsg.DescribeTransactions, kerr.CoordinatorLoadInProgress)
		k.answerAll(kmsg.EndTxn, kerr.CoordinatorLoadInProgress)
		k.requireCause(k.failuresOf(pub, toEachPartition), "COORDINATOR_LOAD_IN_PROGRESS")
	}, txntest.TransactionVersion(0))
}

func TestUnknownOutcomeNamesWhatHoldsUpTheCommit(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		pub := k.publisher()
		k.answerAll(kmsg.EndTxn, kerr.CoordinatorLoadInProgress)
		err := pub.Publish(k.Within(time.Second), record(0, "a"))
		require.True(k, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.ErrorContains(k, err, "has not confirmed the commit: EndTxn: COORDINATOR_LOAD_IN_PROGRESS")
	})
}

func TestErrorNamesOnlyTheCauseOfItsOwnPartition(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		pub := k.publisher()
		k.takeSickPartitionOffline()
		var offline, belowMinISR <-chan result
		k.inOneGroup(pub, func() {
			offline = start(k.Within(100*time.Millisecond), pub, record(sick, ""))
			belowMinISR = start(k.Within(100*time.Millisecond), pub, &kgo.Record{Topic: "other", Partition: 1})
			k.takeBelowMinISR(1, 1)
		})
		err := (<-offline).err
		requireNotCommitted(k, err, kerr.LeaderNotAvailable)
		require.NotContains(k, err.Error(), `"other"`)
		err = (<-belowMinISR).err
		requireNotCommitted(k, err, kerr.NotEnoughReplicas)
		require.NotContains(k, err.Error(), `"t"`)
	})
}

func TestNeighborOfAStalledCallDoesNotGetItsCause(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.takeSickPartitionOffline()
		var neighbor <-chan result
		k.inOneGroup(pub, func() {
			start(k.Within(time.Second), pub, record(sick, ""))
			neighbor = start(k.Within(100*time.Millisecond), pub, &kgo.Record{Topic: "other"})
		})
		err := (<-neighbor).err
		k.requireCause([]error{err}, "another call's records have stalled")
		require.NotErrorAs(k, err, new(*kerr.Error))
	})
}

func TestLaterOutageReplacesTheCauseOfAStall(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.takeSickPartitionOffline()
		requireNotCommitted(k, pub.Publish(k.Within(time.Second), record(sick, "")), kerr.LeaderNotAvailable)
		k.Net.DownAll()
		err := pub.Publish(k.Within(5*time.Second), record(sick, ""))
		k.requireCause([]error{err}, "no broker is reachable")
		require.NotErrorIs(k, err, kerr.LeaderNotAvailable)

		k.Net.UpAll()
		err = pub.Publish(k.Within(10*time.Second), record(sick, ""))
		requireNotCommitted(k, err, kerr.LeaderNotAvailable)
		require.NotContains(k, err.Error(), "reachable")
	})
}

func TestOneDeadBrokerIsNoOutageOfTheCluster(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.takeSickPartitionOffline()
		require.NoError(k, k.cluster.KillNode(2))
		for _, err := range k.failuresOf(pub, func(int32) *kgo.Record { return record(sick, "") }) {
			require.NotContains(k, err.Error(), "no broker is reachable")
		}
	})
}

// killAllBrokers is Net.DownAll as it looks over TCP, where the first write to an open connection still succeeds. The
// injection counts those writes.
func (k *kit) killAllBrokers() *faultnet.Injection {
	lostWrites := k.Net.Inject(faultnet.Fault{
		Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.CutBefore,
		Match: func(faultnet.Request) bool { return true },
	})
	k.Net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Refuse}) // the dials
	return lostWrites
}

func TestWriteToADeadConnectionDoesNotHideAnOutage(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		pub := k.publisher()
		time.Sleep(15 * time.Second) // the bubble's clock; the pool now checks an ID before it lends it
		idle, closeIdle := door.Of(k.nc).OwnLane()
		defer closeIdle()
		query := transport.Call{Target: transport.Node(0), New: func() kmsg.Request { return request.Metadata() }}
		require.NoError(k, idle.Do(k.Ctx(), query).Err)

		lostWrites := k.killAllBrokers()
		ctx := k.Within(10*time.Second - time.Millisecond) // the call returns at its attempt's next stall check, 1 ms later
		call := start(ctx, pub, record(0, ""))
		<-ctx.Done()
		require.Error(k, door.Of(k.nc).Unreachable())
		before := lostWrites.Hits()
		require.Error(k, idle.Do(k.Within(time.Microsecond), query).Err)
		require.Greater(k, lostWrites.Hits(), before)
		k.requireCause([]error{(<-call).err}, "no broker is reachable: .*connection refused")
	})
}

func TestDeadCoordinatorIsNoOutageOfTheCluster(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		require.NoError(k, k.cluster.MoveCoordinator(prefix+"-0", 2))
		pub := k.publisherWith(publisher.Sessions(1))
		time.Sleep(15 * time.Second) // the bubble's clock; the pool now checks an ID before it lends it
		coordinator, ok := k.Net.Addr(2)
		require.True(k, ok)
		k.Net.Down(coordinator)
		errs := k.failuresOf(pub, toEachPartition)
		require.Regexp(k, "the coordinator has not confirmed .*connection refused", errors.Join(errs...))
		require.NotContains(k, errors.Join(errs...).Error(), "no broker is reachable")
	})
}

func TestSlowBrokersAreReachableAfterAnOutage(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.Net.DownAll()
		k.requireCause([]error{pub.Publish(k.Within(5*time.Second), record(0, ""))}, "no broker is reachable")

		held := k.Net.Inject(faultnet.Fault{
			Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay,
			Match: func(r faultnet.Request) bool { return r.Key != int16(kmsg.ApiVersions) },
		})
		k.Net.UpAll()
		err := pub.Publish(k.Within(5*time.Second), record(0, ""))
		requireNotCommitted(k, err, context.DeadlineExceeded)
		require.NotContains(k, err.Error(), "no broker is reachable")
		require.Positive(k, held.Hits())
	})
}

func TestErrorsNameAQuota(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		quota := k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.Produce), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
			Edit: func(_ kmsg.Request, resp kmsg.Response) { resp.(*kmsg.ProduceResponse).ThrottleMillis = 30_000 },
		})
		k.requireCause(k.failuresOf(pub, toEachPartition), `has throttled this client for 30s, because it exceeds a quota`)

		quota.Remove()
		time.Sleep(10 * time.Minute) // the bubble's clock
		k.delay(kmsg.Produce, 0)
		require.NotContains(k, pub.Publish(k.Within(time.Second), record(0, "")).Error(), "quota")
	})
}

// Each broker applies the quota separately, so the neighbor's own leader may not throttle at all.
func TestNeighborOfAThrottledCallNamesTheQuota(t *testing.T) {
	inBubble(t, func(k *kit) {
		require.NoError(k, k.cluster.MoveLeader("t", 1, 1))
		require.NoError(k, k.cluster.MoveLeader("other", 0, 0))
		pub := k.publisher()
		k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.Produce), Node: 1, Times: faultnet.Forever, Action: faultnet.Rewrite,
			Edit: func(_ kmsg.Request, resp kmsg.Response) { resp.(*kmsg.ProduceResponse).ThrottleMillis = 30_000 },
		})
		require.NoError(k, pub.Publish(k.Ctx(), record(1, "starts the pause")))
		var neighbor <-chan result
		k.inOneGroup(pub, func() {
			start(k.Within(time.Second), pub, record(1, ""))
			neighbor = start(k.Within(100*time.Millisecond), pub, &kgo.Record{Topic: "other"})
		})
		k.requireCause([]error{(<-neighbor).err}, "another call's records have stalled the shared transaction: .* exceeds a quota")
	})
}

func TestErrorOfAQueuedCallSaysSo(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.inOneGroup(pub, func() {
			k.requireCause([]error{pub.Publish(k.Within(time.Millisecond), record(0, ""))}, "queued behind")
		})
		require.True(k, strings.HasSuffix(pub.Publish(k.Within(0), record(0, "")).Error(), "exceeded"), "this call has not waited")
	})
}

func TestCanceledLookupNamesOnlyWhatBrokersHaveSaid(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher(kgo.UnknownTopicRetries(-1))
		slow := k.delay(kmsg.Metadata, 400*time.Millisecond)
		err := pub.Publish(k.Within(100*time.Millisecond), &kgo.Record{Topic: "missing"})
		k.requireCause([]error{err}, `topic "missing": no broker has responded to the Metadata request`)
		require.NotErrorAs(k, err, new(*kerr.Error))
		for deadline := time.Second; deadline < 3*time.Second; deadline += 150 * time.Millisecond {
			requireNotCommitted(k, pub.Publish(k.Within(deadline), &kgo.Record{Topic: "missing"}), kerr.UnknownTopicOrPartition)
		}
		require.Positive(k, slow.Hits())
	})
}

func TestErrRejectedMatchesOnlyTheFaultsOfTheRecords(t *testing.T) {
	for code, isRejected := range map[*kerr.Error]bool{
		kerr.MessageTooLarge: true, kerr.InvalidRecord: true, kerr.InvalidTimestamp: true,
		kerr.InvalidTopicException:    true,
		kerr.TopicAuthorizationFailed: false, kerr.TransactionalIDAuthorizationFailed: false, kerr.CorruptMessage: false,
	} {
		t.Run(code.Message, func(t *testing.T) {
			inBubble(t, func(k *kit) {
				pub := k.publisher()
				k.answerAll(kmsg.Produce, code)
				err := pub.Publish(k.Ctx(), record(0, "a"))
				requireNotCommitted(k, err, code)
				require.Equal(k, isRejected, errors.Is(err, publisher.ErrRejected))
			})
		})
	}
}

func TestCallThatARejectedOneCancelsIsNotRejected(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher(kgo.UnknownTopicRetries(-1))
		k.takeSickPartitionOffline()
		ctx, cancel := context.WithCancelCause(k.Ctx()) // as in an errgroup
		lookingUp := start(ctx, pub, &kgo.Record{Topic: "missing"})
		stalled := start(ctx, pub, record(sick, ""))
		rejection := pub.Publish(ctx, record(0, strings.Repeat("x", 2<<20)))
		require.ErrorIs(k, rejection, publisher.ErrRejected)
		cancel(rejection)
		for _, err := range []error{(<-lookingUp).err, (<-stalled).err, pub.Publish(ctx, record(0, ""))} {
			requireNotCommitted(k, err, context.Canceled)
			require.ErrorIs(k, err, rejection)
			require.NotErrorIs(k, err, publisher.ErrRejected)
		}
	})
}

func TestErrorKeepsTheCauseOfAStallThatHasTiedUpAllSessions(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisherWith(publisher.Sessions(1))
		k.takeBelowMinISR(sick, sick)
		resume := k.cluster.StallMarkers()
		defer resume()
		require.Error(k, pub.Publish(k.Within(time.Second), record(sick, "")))
		err := pub.Publish(k.Within(time.Second), record(sick, ""))
		requireNotCommitted(k, err, kerr.NotEnoughReplicas)
		require.ErrorContains(k, err, "later: no transaction could begin")
	}, txntest.TransactionVersion(0))
}

func TestErrorOfARecordWithoutAKeyNamesItsPartition(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher(kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
		k.takeBelowMinISR(0, sick)
		k.requireCause([]error{pub.Publish(k.Within(time.Second), &kgo.Record{Topic: "t"})}, `partition \d of topic "t": NOT_ENOUGH_REPLICAS`)
	})
}

func TestFailedInitializeRecommendsNoCallOfASession(t *testing.T) {
	for _, code := range []*kerr.Error{kerr.TransactionalIDAuthorizationFailed, kerr.CoordinatorLoadInProgress} {
		t.Run(code.Message, func(t *testing.T) {
			inBubble(t, func(k *kit) {
				pub, err := publisher.New(k.nc, prefix)
				require.NoError(k, err)
				defer pub.Close(k.Ctx())
				fault := k.answerAll(kmsg.InitProducerID, code)
				err = pub.Initialize(k.Within(time.Second))
				require.ErrorIs(k, err, code)
				_, isSessionError := err.(*txnsession.Error) //nolint:errorlint // the session's error must not be wrapped
				require.True(k, isSessionError)
				require.NotContains(k, err.Error(), "allowed calls")
				fault.Remove()
				if !txnsession.IsFatal(err) {
					require.NoError(k, pub.Initialize(k.Ctx()))
				}
			})
		})
	}
}

func TestFailedCloseRecommendsNoCallOfASession(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher()
		k.answerAll(kmsg.EndTxn, kerr.CoordinatorLoadInProgress) // so the pool cannot abort the rejected transaction
		require.ErrorIs(k, pub.Publish(k.Ctx(), record(0, "a"), rejectedRecord(k.Kit)), publisher.ErrRejected)
		err := pub.Close(k.Ctx())
		require.ErrorAs(k, err, new(*txnsession.Error))
		require.NotContains(k, err.Error(), "allowed calls")
	})
}
