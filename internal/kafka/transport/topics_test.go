package transport_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

func refresh(t *testing.T, c *transport.Client, names ...string) {
	t.Helper()
	select {
	case <-c.RefreshTopics(names...):
	case <-within(t).Done():
		t.Fatal("the refresh did not end")
	}
}

func TestTopic(t *testing.T) {
	e := start(t)
	require.Nil(t, e.c.CachedTopic("t"))
	topic, err := e.c.Topic(within(t), "t")
	require.NoError(t, err)
	require.NoError(t, topic.Err)
	require.Equal(t, "t", topic.Name)
	require.Equal(t, e.cluster.TopicInfo("t").TopicID, topic.ID)
	require.Len(t, topic.Partitions, 3)
	for p, part := range topic.Partitions {
		require.Equal(t, e.cluster.LeaderFor("t", int32(p)), part.Leader)
		require.NoError(t, part.Err)
	}
	require.Same(t, topic, e.c.CachedTopic("t"))
	again, err := e.c.Topic(within(t), "t")
	require.NoError(t, err)
	require.Same(t, topic, again)
	require.Equal(t, 1, e.nw.Requests(metadata))
}

func TestCachedTopicIsCheap(t *testing.T) {
	e := start(t)
	_, err := e.c.Topic(within(t), "t")
	require.NoError(t, err)
	require.Zero(t, testing.AllocsPerRun(1000, func() { e.c.CachedTopic("t") }))
}

func TestMissingTopic(t *testing.T) {
	e := start(t, kfake.AllowAutoTopicCreation())
	topic, err := e.c.Topic(within(t), "missing")
	require.NoError(t, err)
	require.ErrorIs(t, topic.Err, kerr.UnknownTopicOrPartition)
	require.Nil(t, e.cluster.TopicInfo("missing"), "not auto-created")

	// The brokers are queried again, since the topic may have been created in the meantime.
	require.NoError(t, e.cluster.CreateTopic("missing", 2, nil))
	topic, err = e.c.Topic(within(t), "missing")
	require.NoError(t, err)
	require.NoError(t, topic.Err)
	require.Len(t, topic.Partitions, 2)

	creating := e.client(kgo.AllowAutoTopicCreation())
	topic, err = creating.Topic(within(t), "auto-created")
	require.NoError(t, err)
	require.NotNil(t, topic)
}

func TestTopicsAreLoadedTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := startInMemory(t)
		held := e.fault(metadata, faultnet.Delay)
		var loading sync.WaitGroup
		load := func(name string) {
			loading.Go(func() {
				if _, err := e.c.Topic(within(t), name); err != nil {
					t.Error(err)
				}
			})
		}
		load("t")
		require.NoError(t, held.WaitHits(within(t), 1))
		for range 50 {
			load("t")
			load("u")
		}
		synctest.Wait()
		held.Release()
		loading.Wait()
		require.LessOrEqual(t, e.nw.Requests(metadata), 4)
	})
}

func TestRefreshTopics(t *testing.T) {
	e := start(t)
	old, err := e.c.Topic(within(t), "t")
	require.NoError(t, err)
	leader := (old.Partitions[0].Leader + 1) % 3
	require.NoError(t, e.cluster.MoveTopicPartition("t", 0, leader))
	refresh(t, e.c, "t")
	topic := e.c.CachedTopic("t")
	require.NotSame(t, old, topic)
	require.Equal(t, leader, topic.Partitions[0].Leader)
	require.Greater(t, topic.Partitions[0].LeaderEpoch, old.Partitions[0].LeaderEpoch)
	require.True(t, topic.At.After(old.At))

	// The response to a request that is already in flight must not end a later refresh.
	held := e.fault(metadata, faultnet.Delay)
	first := e.c.RefreshTopics("t")
	require.NoError(t, held.WaitApplied(within(t)))
	leader = (leader + 1) % 3
	require.NoError(t, e.cluster.MoveTopicPartition("t", 0, leader))
	second := e.c.RefreshTopics("t")
	held.Release()
	<-first
	<-second
	require.Equal(t, leader, e.c.CachedTopic("t").Partitions[0].Leader)
}

func TestTopicSurvivesFaults(t *testing.T) {
	t.Parallel()
	t.Run("a response without the topic", func(t *testing.T) {
		e := start(t)
		changed := e.fault(metadata, faultnet.Rewrite, edit(func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.MetadataResponse).Topics = nil
		}))
		topic, err := e.c.Topic(within(t), "t")
		require.NoError(t, err)
		require.Len(t, topic.Partitions, 3)
		require.Equal(t, 1, changed.Hits())
		require.NotEmpty(t, e.retried())
	})
	t.Run("partitions that make no sense", func(t *testing.T) {
		e := start(t)
		e.fault(metadata, faultnet.Rewrite, edit(func(_ kmsg.Request, resp kmsg.Response) {
			r := resp.(*kmsg.MetadataResponse)
			ps := r.Topics[0].Partitions
			for i := range ps {
				switch ps[i].Partition {
				case 0:
					ps[i].Partition = 5
				case 1:
					ps[i].Leader = -1
				case 2:
					ps[i].ErrorCode = kerr.ReplicaNotAvailable.Code
				}
			}
			nameless := kmsg.NewMetadataResponseTopic()
			r.Topics = append(r.Topics, nameless)
		}))
		topic, err := e.c.Topic(within(t), "t")
		require.NoError(t, err)
		require.Len(t, topic.Partitions, 3)
		require.ErrorIs(t, topic.Partitions[0].Err, kerr.UnknownTopicOrPartition)
		require.ErrorIs(t, topic.Partitions[1].Err, kerr.LeaderNotAvailable)
		require.ErrorIs(t, topic.Partitions[2].Err, kerr.ReplicaNotAvailable)
	})
	t.Run("no partitions yet", func(t *testing.T) {
		e := start(t)
		empty := e.fault(metadata, faultnet.Rewrite, edit(func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.MetadataResponse).Topics[0].Partitions = nil
		}))
		topic, err := e.c.Topic(within(t), "t")
		require.NoError(t, err)
		require.ErrorIs(t, topic.Err, kerr.LeaderNotAvailable)
		require.Equal(t, 1, empty.Hits())
		topic, err = e.c.Topic(within(t), "t")
		require.NoError(t, err)
		require.Len(t, topic.Partitions, 3, "it is requested again")
	})
	t.Run("brokers that are down", func(t *testing.T) {
		e := start(t)
		down := e.fault(faultnet.Any, faultnet.Refuse, times(faultnet.Forever))
		ctx, cancel := context.WithCancel(within(t))
		failed := make(chan error, 1)
		go func() { _, err := e.c.Topic(ctx, "t"); failed <- err }()
		require.NoError(t, down.WaitHits(within(t), 2))
		cancel()
		require.ErrorIs(t, <-failed, context.Canceled)
		down.Remove()
		_, err := e.c.Topic(within(t), "t")
		require.NoError(t, err)
	})
	t.Run("a client that is closed", func(t *testing.T) {
		e := start(t)
		e.c.Close()
		_, err := e.c.Topic(within(t), "t")
		require.ErrorIs(t, err, kgo.ErrClientClosed)
		refresh(t, e.c)
	})
	t.Run("a client that closes", func(t *testing.T) {
		e := start(t)
		held := e.fault(metadata, faultnet.Delay)
		failed := make(chan error, 1)
		go func() { _, err := e.c.Topic(within(t), "t"); failed <- err }()
		require.NoError(t, held.WaitHits(within(t), 1))
		e.c.Close()
		require.ErrorIs(t, <-failed, kgo.ErrClientClosed)
	})
}

func TestTopicOfOldBrokers(t *testing.T) {
	e := start(t, kfake.MaxVersions(kversion.V0_11_0()))
	topic, err := e.c.Topic(within(t), "t")
	require.NoError(t, err)
	require.Zero(t, topic.ID)
	require.Len(t, topic.Partitions, 3)
}

func TestLeaderHint(t *testing.T) {
	e := start(t)
	e.c.LeaderHint("t", 0, 1, 100)
	require.Nil(t, e.c.CachedTopic("t"), "nothing to hint at yet")
	old, err := e.c.Topic(within(t), "t")
	require.NoError(t, err)
	epoch := old.Partitions[0].LeaderEpoch
	leader := (old.Partitions[0].Leader + 1) % 3

	for name, hint := range map[string][3]int32{ // partition, leader, epoch
		"not newer":    {0, leader, epoch},
		"older":        {0, leader, epoch - 1},
		"no leader":    {0, -1, epoch + 1},
		"no partition": {3, leader, epoch + 1},
		"negative":     {-1, leader, epoch + 1},
	} {
		e.c.LeaderHint("t", hint[0], hint[1], hint[2])
		require.Same(t, old, e.c.CachedTopic("t"), name)
	}

	e.c.LeaderHint("t", 0, leader, epoch+2)
	require.Equal(t, transport.Partition{Leader: leader, LeaderEpoch: epoch + 2}, e.c.CachedTopic("t").Partitions[0])
	require.Equal(t, old.Partitions[1:], e.c.CachedTopic("t").Partitions[1:])
	require.Equal(t, epoch, old.Partitions[0].LeaderEpoch, "a topic never changes")

	// Neither an older hint nor a broker that lags behind undoes it.
	e.c.LeaderHint("t", 0, old.Partitions[0].Leader, epoch+1)
	refresh(t, e.c, "t")
	require.Equal(t, epoch+2, e.c.CachedTopic("t").Partitions[0].LeaderEpoch)
	// Metadata with a newer epoch replaces it.
	for range 3 {
		require.NoError(t, e.cluster.MoveTopicPartition("t", 0, old.Partitions[0].Leader))
	}
	refresh(t, e.c, "t")
	require.Equal(t, old.Partitions[0].Leader, e.c.CachedTopic("t").Partitions[0].Leader)
}

// A broker that lags behind others names an old leader. The client keeps the newer one, unless
// all responses name the old one.
func TestMetadataOfALaggingBroker(t *testing.T) {
	e := start(t)
	old, err := e.c.Topic(within(t), "t")
	require.NoError(t, err)
	leader := (old.Partitions[0].Leader + 1) % 3
	require.NoError(t, e.cluster.MoveTopicPartition("t", 0, leader))
	refresh(t, e.c, "t")
	require.Equal(t, leader, e.c.CachedTopic("t").Partitions[0].Leader)
	lags := e.fault(metadata, faultnet.Rewrite, times(faultnet.Forever), edit(func(_ kmsg.Request, resp kmsg.Response) {
		ps := resp.(*kmsg.MetadataResponse).Topics[0].Partitions
		for i := range ps {
			if ps[i].Partition == 0 {
				ps[i].Leader, ps[i].LeaderEpoch = old.Partitions[0].Leader, old.Partitions[0].LeaderEpoch
			}
		}
	}))
	for range 5 {
		refresh(t, e.c, "t")
		require.Equal(t, leader, e.c.CachedTopic("t").Partitions[0].Leader)
	}
	refresh(t, e.c, "t")
	require.Equal(t, old.Partitions, e.c.CachedTopic("t").Partitions)
	require.GreaterOrEqual(t, lags.Hits(), 6)
}

// A broker that lags behind others lacks a topic's new partitions. The client keeps them, unless all
// responses lack them.
func TestLaggingBrokerDoesNotLowerThePartitionCount(t *testing.T) {
	e := start(t)
	all, err := e.c.Topic(within(t), "t")
	require.NoError(t, err)
	last := len(all.Partitions) - 1
	lags := e.fault(metadata, faultnet.Rewrite, times(faultnet.Forever), edit(func(_ kmsg.Request, resp kmsg.Response) {
		topic := &resp.(*kmsg.MetadataResponse).Topics[0]
		topic.Partitions = slices.DeleteFunc(topic.Partitions, func(p kmsg.MetadataResponseTopicPartition) bool { return int(p.Partition) == last })
	}))
	for range 5 {
		refresh(t, e.c, "t")
		require.Equal(t, all.Partitions, e.c.CachedTopic("t").Partitions)
	}
	refresh(t, e.c, "t")
	require.Len(t, e.c.CachedTopic("t").Partitions, last)
	require.GreaterOrEqual(t, lags.Hits(), 6)
}

func TestRecreatedTopicMayHaveFewerPartitions(t *testing.T) {
	e := start(t)
	refresh(t, e.c, "t")
	require.Greater(t, len(e.c.CachedTopic("t").Partitions), 1)
	require.NoError(t, e.cluster.DeleteTopic("t"))
	require.NoError(t, e.cluster.CreateTopic("t", 1, nil))
	refresh(t, e.c, "t")
	require.Len(t, e.c.CachedTopic("t").Partitions, 1)
}

func TestLeaderHintEndsWithTheTopic(t *testing.T) {
	e := start(t)
	old, err := e.c.Topic(within(t), "t")
	require.NoError(t, err)
	e.c.LeaderHint("t", 0, 1, 1000)
	require.NoError(t, e.cluster.DeleteTopic("t"))
	require.NoError(t, e.cluster.CreateTopic("t", 3, nil))
	refresh(t, e.c, "t")
	topic := e.c.CachedTopic("t")
	require.NotEqual(t, old.ID, topic.ID)
	require.Less(t, topic.Partitions[0].LeaderEpoch, int32(1000))
}
