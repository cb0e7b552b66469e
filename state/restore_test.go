package state_test

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

func TestARestoreWaitsForValuesBehindAnOpenTransactionWhileOtherPartitionsContinue(t *testing.T) {
	withTable(t, func(k *kit) {
		k.write(0, "a")
		w := k.start(newTable()).commits(1)
		end := k.on(changelog).begin("-other", 0, "x=1")
		k.write(0, "a")
		w.commits(2).stop()

		k.write(0, "a")
		k.write(1, "b")
		w = k.start(newTable()).commits(1)
		bubble.Pass(time.Minute) // longer than a rebalance may take
		require.Equal(k, txnloop.TableStatus{Restoring: true, Remaining: 3, Keys: 1, Bytes: 2}, w.tableOf(0))
		require.ErrorContains(k, w.Status().Err, `open transaction of "log-other" at offset 2`)
		require.False(k, w.Status().Partitions[0].Backlogged)
		end(kgo.TryAbort)
		w.commits(2).stop()
		require.Equal(k, []string{"a=1", "a=2", "b=1", "a=3"}, k.outputs())
	})
}

func TestARestoreEndsWithItsAssignmentAndDelaysNeitherARebalanceNorAStop(t *testing.T) {
	withTable(t, func(k *kit) {
		defer k.on(changelog).begin("-0", 0, "x=1")(kgo.TryAbort)
		defer k.on(changelog).begin("-1", 1, "x=1")(kgo.TryAbort)
		first, net := k.startOnOwnNet(k.source())
		first.await("the restore", func() bool { return first.tableOf(1).Restoring })
		began, second := time.Now(), k.start(newTable())
		second.await("a partition", func() bool { return len(second.Status().Partitions) > 0 })
		require.Less(k, time.Since(began), 10*time.Second)

		reads := k.countReadsFromStart(net, second.Status().Partitions[0].Partition)
		bubble.Pass(5 * time.Second)
		require.Zero(k, reads.Load())
		began = time.Now()
		first.stop()
		require.Less(k, time.Since(began), time.Second)
	})
}

// countReadsFromStart counts the fetches of some of the changelog's partitions at offset 0.
func (k *kit) countReadsFromStart(net *faultnet.Net, partitions ...int32) *atomic.Int64 {
	var reads atomic.Int64
	id := k.topicID(changelog)
	net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Times: -1, Action: faultnet.Rewrite, EditRequest: func(req kmsg.Request) {
		for _, t := range req.(*kmsg.FetchRequest).Topics {
			if t.TopicID == id && slices.Contains(partitions, t.Partitions[0].Partition) && t.Partitions[0].FetchOffset == 0 {
				reads.Add(1)
			}
		}
	}})
	return &reads
}

func (k *kit) topicID(topic string) [16]byte {
	k.Helper()
	topics, err := k.admin().ListTopics(k.Ctx(), topic)
	require.NoError(k, err)
	return topics[topic].ID
}

func (k *kit) startEager() *worker {
	k.Helper()
	counts := newTable()
	return k.startLoop(k.source(kgo.Balancers(kgo.RangeBalancer())), txnloop.Each(count(counts)), counts.Opt())
}

func TestAMemberKeepsItsValuesThroughAnEagerRebalance(t *testing.T) {
	withTable(t, func(k *kit) {
		k.write(0, "a")
		k.write(1, "b")
		first := k.startEager().commits(2)
		reads := k.countReadsFromStart(k.Net, 0, 1)
		second := k.startEager().restores(1)
		first.restores(1)
		require.EqualValues(k, 1, reads.Load())
		k.write(0, "a")
		k.write(1, "b")
		first.commits(3)
		second.commits(1).stop()
		k.write(0, "a")
		k.write(1, "b")
		first.commits(5).stop()
		require.ElementsMatch(k, []string{"a=1", "a=2", "a=3", "b=1", "b=2", "b=3"}, k.outputs())
	})
}

// startOnOwnNet runs a loop whose faults hit no other.
func (k *kit) startOnOwnNet(src txnloop.Source) (*worker, *faultnet.Net) {
	k.Helper()
	shared := k.Net
	defer func() { k.Net = shared }()
	k.NewNet()
	counts := newTable()
	return k.startLoop(src, txnloop.Each(count(counts)), counts.Opt()), k.Net
}

func TestAKeptBaseReadsOnlyWhatAnotherOwnerHasWritten(t *testing.T) {
	withTable(t, func(k *kit) {
		k.write(0, "a")
		first, net := k.startOnOwnNet(k.source(kgo.SessionTimeout(6 * time.Second)))
		first.commits(1)
		cut := net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: -1, Action: faultnet.CutBefore})
		k.process(newTable(), "a")
		reads := k.countReadsFromStart(net, 0)
		cut.Remove()
		k.write(0, "a")
		first.commits(2).stop()
		require.Equal(k, []string{"a=1", "a=2", "a=3"}, k.outputs())
		require.Zero(k, reads.Load())
	})
}

func TestAKeptBaseThatHasMissedATombstoneIsReadAgain(t *testing.T) {
	withCompactedTable(t, func(k *kit) {
		k.configure(changelog, "delete.retention.ms", "1000")
		k.write(0, "a", "b")
		first, net := k.startOnOwnNet(k.source(kgo.SessionTimeout(6 * time.Second)))
		first.commits(2)
		cut := net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: -1, Action: faultnet.CutBefore})
		k.process(newTable(), "a=delete")
		k.process(newTable(), "b")
		bubble.Pass(20 * time.Second)
		require.Equal(k, []string{"0:b=2"}, k.logged())
		cut.Remove()
		k.write(0, "a", "b")
		first.commits(4).stop()
		require.Equal(k, []string{"a=1", "b=1", "b=2", "a=1", "b=3"}, k.outputs())
	})
}

// The first member lists the changelog's end only after the group has expelled it, and its successor has committed.
func TestAFormerOwnerDoesNotReportItsSuccessorsCommitsAsAMismatch(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(newTable(), "a")
		end := k.on(changelog).begin("-other", 0, "x=1")
		first, net := k.startOnOwnNet(k.source(kgo.SessionTimeout(6 * time.Second)))
		first.await("the restore", func() bool { return first.tableOf(0).Keys == 1 })
		hold := func(key kmsg.Key) *faultnet.Injection {
			return net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: -1, Action: faultnet.Answer, Code: kerr.CoordinatorLoadInProgress.Code})
		}
		heartbeats := net.Inject(faultnet.Fault{Key: int16(kmsg.Heartbeat), Node: faultnet.Any, Times: -1, Action: faultnet.Answer})
		lists := hold(kmsg.ListOffsets)
		bubble.Pass(2 * time.Second)
		end(kgo.TryAbort)
		k.process(newTable(), "a")
		confirmations := net.Requests(int16(kmsg.OffsetFetch))
		lists.Remove()
		first.await("its doubt", func() bool { return net.Requests(int16(kmsg.OffsetFetch)) > confirmations })
		heartbeats.Remove()
		k.write(0, "a")
		first.commits(1).stop()
		require.Equal(k, []string{"a=1", "a=2", "a=3"}, k.outputs())
	})
}

// The former owner does not know that it has been expelled, and commits with its old value.
func TestAFormerOwnerCannotOverwriteItsSuccessor(t *testing.T) {
	withTable(t, func(k *kit) {
		k.write(0, "a")
		first, net := k.startOnOwnNet(k.source(kgo.SessionTimeout(6 * time.Second)))
		first.commits(1).Pause()
		heartbeats := net.Inject(faultnet.Fault{Key: int16(kmsg.Heartbeat), Node: faultnet.Any, Times: -1, Action: faultnet.Answer})
		k.process(newTable(), "a", "a")
		sent := net.Requests(int16(kmsg.TxnOffsetCommit))
		first.Resume()
		first.await("its offsets", func() bool { return net.Requests(int16(kmsg.TxnOffsetCommit)) > sent })
		bubble.Pass(time.Second)
		heartbeats.Remove()
		k.write(0, "a")
		first.commits(2).stop()
		require.Equal(k, []string{"0:a=1", "0:a=3", "0:a=4"}, k.logged())
	})
}

func TestAFormerLeadersHighWatermarkIsNoMismatch(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(newTable(), "a")
		var lies atomic.Int64
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.ListOffsets), Node: faultnet.Any, Times: -1, Action: faultnet.Rewrite, Edit: func(req kmsg.Request, resp kmsg.Response) {
			topic := req.(*kmsg.ListOffsetsRequest).Topics[0]
			if p := topic.Partitions[0]; topic.Topic == changelog && p.Partition == 0 && p.Timestamp == -1 && lies.Add(1) <= 5 {
				resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset = 0
			}
		}})
		k.process(newTable(), "a")
		require.Greater(k, lies.Load(), int64(5))
		require.Equal(k, "a=2", k.lastOutput())
	})
}

func TestARestoreOutlastsAnOfflineChangelog(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(newTable(), "a")
		online, err := k.cluster.TakeOffline(changelog, 0)
		require.NoError(k, err)
		k.write(0, "a")
		k.write(1, "b")
		w := k.start(newTable()).commits(1)
		bubble.Pass(15 * time.Second)
		require.ErrorContains(k, w.Status().Err, "restoring partition 0")
		online()
		w.commits(2).stop()
		require.Equal(k, []string{"a=1", "b=1", "a=2"}, k.outputs())
	})
}

func TestAViewOfTheChangelogShowsTheTable(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(newTable(), "a", "b", "a", "b=delete")
		v, err := state.NewView(k.Client(), changelog, state.Bytes())
		require.NoError(k, err)
		k.run(v)
		k.requireContents(v, "a=2")
	})
}
