package state_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

var shortTombstones = []string{"cleanup.policy=compact", "delete.retention.ms=30000"}

func TestViewServesThroughAnOutageAndSaysHowStaleItIs(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1")
		v := k.loadedView()
		before := time.Now()
		k.Net.DownAll()
		k.write(0, "a=2")
		bubble.Pass(21 * time.Second)
		k.requireContents(v, "a=1")
		require.Error(k, v.Status().Err)
		require.False(k, v.Status().SyncedAt.After(before))
		require.ErrorIs(k, v.Sync(k.Within(time.Minute)), context.DeadlineExceeded)
		require.Contains(k, warningsIn(&k.log), "falling behind")

		k.Net.UpAll()
		require.NoError(k, v.Sync(k.Ctx()))
		k.requireContents(v, "a=2")
		require.NoError(k, v.Status().Err)
		require.NotContains(k, warningsIn(&k.log), "loads its topic again")
	})
}

func TestOfflinePartitionDelaysNoOther(t *testing.T) {
	inBubble(t, func(k *kit) {
		v := k.loadedView()
		restore, err := k.cluster.TakeOffline(k.Topic, 0)
		require.NoError(k, err)
		bubble.Pass(30 * time.Second)
		k.write(1, "a=1")
		bubble.Pass(time.Second)
		k.requireContents(v, "a=1")
		require.ErrorIs(k, v.Status().Err, kerr.LeaderNotAvailable)
		restore()
		require.NoError(k, v.Sync(k.Ctx()))
	})
}

// Rules 4 and 6. The new topic is longer than the old one.
func TestRecreatedTopicIsLoadedAgain(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "old=1")
		v := k.loadedView()
		_, err := k.admin().DeleteTopic(k.Ctx(), k.Topic)
		require.NoError(k, err)
		bubble.Pass(time.Minute)
		require.ErrorContains(k, v.Status().Err, "does not exist")
		k.requireContents(v, "old=1")

		k.Net.DownAll()
		k.createTopic()
		k.write(0, "a=1", "b=1")
		end := k.begin("-1", 1, "c=1")
		k.Net.UpAll()
		bubble.Pass(time.Minute)
		k.requireContents(v, "old=1")

		end(kgo.TryCommit)
		require.NoError(k, v.Sync(k.Ctx()))
		k.requireContents(v, "a=1", "b=1", "c=1")
		require.Contains(k, warningsIn(&k.log), "recreated")
	})
}

// Rule 4.
func TestViewLoadsAgainIfItsNextRecordsAreDeleted(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1")
		v := k.loadedView()
		k.Net.DownAll()
		k.write(0, "a", "b=1")
		var upTo kadm.Offsets
		upTo.AddOffset(k.Topic, 0, 2, -1)
		_, err := k.admin().DeleteRecords(k.Ctx(), upTo)
		require.NoError(k, err)
		k.Net.UpAll()
		bubble.Pass(time.Minute)
		k.requireContents(v, "b=1")
	})
}

// Rule 4. After an unclean election, the log ends before the view's position.
func TestViewLoadsAgainIfTheLogHasShrunk(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1")
		v := k.loadedView()
		shrunk := k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.ListOffsets), Node: faultnet.Any, Action: faultnet.Answer, Times: 2,
		})
		require.NoError(k, v.Sync(k.Ctx()))
		require.Positive(k, shrunk.Hits())
		require.Contains(k, warningsIn(&k.log), "has lost records")
	})
}

// Rule 5.
func TestViewThatMayHaveMissedATombstoneLoadsAgain(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1")
		v := k.loadedView()
		k.Net.DownAll()
		k.write(0, "a")
		k.write(0, "b=1")
		bubble.Pass(time.Minute)
		k.Net.UpAll()
		require.NoError(k, v.Sync(k.Ctx()))
		k.requireContents(v, "b=1")
		require.Contains(k, warningsIn(&k.log), "delete.retention.ms")
	}, shortTombstones...)
}

// Rule 5. A broker that has just restarted may not know the topic yet.
func TestFailedLookupOfTheRetentionDoesNotPreventAReload(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1")
		v := k.loadedView()
		k.Net.DownAll()
		bubble.Pass(time.Minute)
		failed := k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.DescribeConfigs), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.UnknownTopicOrPartition.Code,
		})
		k.Net.UpAll()
		require.NoError(k, v.Sync(k.Ctx()))
		require.Equal(k, 1, failed.Hits())
		require.Contains(k, warningsIn(&k.log), "delete.retention.ms")
	}, shortTombstones...)
}

func TestViewThatMayNotReadTheRetentionAssumesTheDefault(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.hideConfigs()
		k.write(0, "a=1")
		v := k.loadedView()
		k.Net.DownAll()
		bubble.Pass(time.Minute)
		k.Net.UpAll()
		require.NoError(k, v.Sync(k.Ctx()))
		require.NotContains(k, warningsIn(&k.log), "loads its topic again")
	}, shortTombstones...)
}

func TestHealthyViewLoadsOnceAndSendsLittle(t *testing.T) {
	for retention, goals := range map[string]int{"0": 300, "86400000": 30, "9223372036854775807": 30} {
		t.Run(retention, func(t *testing.T) {
			inBubble(t, func(k *kit) {
				k.write(0, "a=1")
				require.NoError(k, k.cluster.MoveLeader(k.Topic, 0, 0))
				require.NoError(k, k.cluster.MoveLeader(k.Topic, 1, 0))
				v := k.loadedView()
				bubble.Pass(time.Millisecond)
				k.Net.Reset()
				bubble.Pass(5 * time.Minute)
				require.Equal(k, goals, k.Requests(kmsg.ListOffsets))
				require.Zero(k, k.Requests(kmsg.DescribeConfigs))
				require.LessOrEqual(k, k.Requests(kmsg.Fetch), 61, "one for each FetchMaxWait")
				require.Empty(k, warningsIn(&k.log))
				k.requireContents(v, "a=1")
			}, "cleanup.policy=compact", "delete.retention.ms="+retention)
		})
	}
}

// Rule 3. The first response stands for a log that is truncated before the view has read its end.
func TestLoadEndsIfTheLogShrinksBelowItsGoal(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1")
		k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.ListOffsets), Node: faultnet.Any, Action: faultnet.Rewrite,
			Edit: func(_ kmsg.Request, resp kmsg.Response) {
				resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset += 5
			},
		})
		v := k.newView()
		k.run(v)
		bubble.Pass(10 * time.Minute)
		require.NoError(k, v.Status().Err)
		require.True(k, v.Status().Loaded)
	})
}

// Rule 5.
func TestLoadThatOutlastsATombstoneStartsOver(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1")
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Action: faultnet.Delay, Delay: 9 * time.Second})
		v := k.newView()
		k.run(v)
		bubble.Pass(time.Second)
		k.write(0, "a")
		k.write(0, "b=1")
		bubble.Pass(time.Minute)
		require.NoError(k, v.Sync(k.Ctx()))
		k.requireContents(k.loadedView(), "b=1")
		k.requireContents(v, "b=1")
	}, "cleanup.policy=compact", "delete.retention.ms=4000")
}

func TestLongTransactionCausesNoReload(t *testing.T) {
	inBubble(t, func(k *kit) {
		v := k.loadedView()
		end := k.begin("-1", 0, "a=1")
		bubble.Pass(2 * time.Minute)
		end(kgo.TryCommit)
		require.NoError(k, v.Sync(k.Ctx()))
		require.NotContains(k, warningsIn(&k.log), "loads its topic again")
	}, shortTombstones...)
}

func TestTopicThatIsRecreatedEmptyEmptiesTheView(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1")
		v := k.loadedView()
		_, err := k.admin().DeleteTopic(k.Ctx(), k.Topic)
		require.NoError(k, err)
		k.createTopic()
		require.NoError(k, v.Sync(k.Ctx()))
		k.requireContents(v)
		k.write(0, "b=1")
		bubble.Pass(time.Second)
		k.requireContents(v, "b=1")
	})
}

func TestStatusShowsStalledFetches(t *testing.T) {
	inBubble(t, func(k *kit) {
		v := k.loadedView()
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.NotLeaderForPartition.Code, Times: faultnet.Forever})
		bubble.Pass(6 * time.Second)
		k.write(0, "a=1")
		start := time.Now()
		for v.Status().Err == nil && time.Since(start) < 5*time.Minute {
			bubble.Pass(time.Second)
		}
		require.LessOrEqual(k, time.Since(start), 15*time.Second)
	})
}

func TestFailedConsumerRestartsWhileAPartitionIsOffline(t *testing.T) {
	inBubble(t, func(k *kit) {
		v := k.loadedView()
		restore, err := k.cluster.TakeOffline(k.Topic, 0)
		require.NoError(k, err)
		defer restore()
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.UnknownServerError.Code})
		bubble.Pass(30 * time.Second)
		k.write(1, "a=1")
		bubble.Pass(time.Minute)
		k.requireContents(v, "a=1")
	})
}

// Rule 5.
func TestViewThatAlwaysLoadsTooSlowlyWarnsAndContinues(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1")
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Action: faultnet.Delay, Delay: 9 * time.Second, Times: faultnet.Forever})
		k.requireContents(k.loadedView(), "a=1")
		require.Contains(k, warningsIn(&k.log), "raise that setting")
	}, "cleanup.policy=compact", "delete.retention.ms=4000")
}

// docs/reference/state.md advises raising delete.retention.ms.
func TestASlowViewLoadsWithoutAWarningOnceTombstonesAreKeptLonger(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1")
		k.configure(k.Topic, "delete.retention.ms", "600000")
		slow := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Action: faultnet.Delay, Delay: 9 * time.Second, Times: faultnet.Forever})
		k.requireContents(k.loadedView(), "a=1")
		require.Positive(k, slow.Hits())
		require.NotContains(k, warningsIn(&k.log), "raise that setting")
	}, "cleanup.policy=compact", "delete.retention.ms=4000")
}

// Rule 4. Only a leader epoch shows a truncation once the log has grown again.
func TestViewLoadsAgainIfANewLeaderLacksItsRecords(t *testing.T) {
	for name, isTruncated := range map[string]bool{"clean election": false, "unclean election": true} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(k *kit) {
				require.NoError(k, k.cluster.MoveLeader(k.Topic, 0, 0))
				k.begin("-1", 0, "a=1")(kgo.TryCommit)
				v := k.loadedView()
				bubble.Pass(time.Second)
				validated := k.Net.Inject(faultnet.Fault{
					Key: int16(kmsg.OffsetForLeaderEpoch), Node: faultnet.Any, Action: faultnet.Rewrite,
					Edit: func(_ kmsg.Request, resp kmsg.Response) {
						if isTruncated {
							resp.(*kmsg.OffsetForLeaderEpochResponse).Topics[0].Partitions[0].EndOffset = 0
						}
					},
				})
				require.NoError(k, k.cluster.MoveLeader(k.Topic, 0, 1))
				bubble.Pass(time.Minute)
				require.Positive(k, validated.Hits())
				require.Equal(k, isTruncated, strings.Contains(warningsIn(&k.log), "has lost records"), warningsIn(&k.log))
				k.requireContents(v, "a=1")
			})
		})
	}
}
