package sharesink_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/sharesink"
)

// The broker is also down when the worker starts.
func TestBrokerRestarts(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		cfg.DeadLetterTopic = k.letters
		h := new(hooks)
		k.produce(20)
		require.NoError(k, k.emb.KillNode(0))
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: k.mirror}))
		for range 4 {
			require.NoError(k, k.emb.RestartNode(0)) // kills it where it is up
			k.produce(20)
			k.eventually(func() bool { return len(k.read(k.out)) == k.sent }, "all are copied")
		}
		require.NoError(k, w.stop())
		for _, f := range h.all() {
			require.False(k, f.Fatal, "%+v", f)
		}
		if cfg.Mode == sharesink.ExactlyOnce {
			require.Equal(k, once("out ", 0, k.sent), k.read(k.out))
		}
		k.nothingLeft()
	})
}

func TestTopicIsCreatedAndDeleted(t *testing.T) {
	eachOf(t, 1, func(k *kit) {
		cfg := k.atLeastOnce()
		topic := k.in + "-later"
		cfg.Topics = []string{topic}
		fill := func() {
			var rs []*kgo.Record
			for range 5 {
				rs = append(rs, &kgo.Record{Topic: topic, Value: fmt.Append(nil, k.sent)})
				k.sent++
			}
			require.NoError(k, k.raw.ProduceSync(k.ctx(), rs...).FirstErr())
		}
		h := new(hooks)
		tk := new(task)
		nw := k.network()
		w := k.run(k.client(netclient.WithHooks(h), kgo.Dialer(nw.Dial)), cfg, only(tk))
		k.eventually(func() bool { return nw.Requests(int16(kmsg.ShareGroupHeartbeat)) > 1 }, "it has found no such topic")
		k.create(topic)
		k.Cleanup(func() { _, _ = kadm.NewClient(k.raw).DeleteTopic(context.Background(), topic) })
		fill()
		k.eventually(func() bool { return tk.count() == 5 }, "the topic is read")
		k.delete(topic)
		require.Never(k, func() bool { return len(h.all()) >= 20 }, time.Second, 20*time.Millisecond, "the log fills")
		k.create(topic)
		k.raw.PurgeTopicsFromClient(topic)
		fill()
		k.eventually(func() bool { return tk.count() == 10 }, "the new topic is read")
		require.Less(k, len(h.all()), 20, "the log has filled while the topic was missing")
		require.NoError(k, w.stop())
	})
}

func TestDeletedGroupIsJoinedAgain(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		nw, h := k.network(), new(hooks)
		unknown := nw.Inject(faultnet.Fault{Key: int16(kmsg.ShareGroupHeartbeat), Node: faultnet.Any, Skip: 1, Action: faultnet.Answer, Code: kerr.GroupIDNotFound.Code})
		k.config("share.heartbeat.interval.ms", "1000")
		w := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h)), cfg, only(&task{put: k.mirror}))
		k.produce(5)
		k.eventually(func() bool { return unknown.Hits() == 1 }, "a heartbeat is told that the group is unknown")
		k.produce(5)
		k.eventually(func() bool { return len(k.read(k.out)) == 10 }, "all are copied")
		require.NoError(k, w.stop())
		if cfg.Mode == sharesink.ExactlyOnce {
			require.Equal(k, once("out ", 0, 10), k.read(k.out))
		}
		k.nothingLeft()
	})
}

// The back-off starts anew after each Poll that worked, even if there was nothing to commit.
func TestRareFailuresOfPollDoNotAddUp(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		cfg := k.atLeastOnce()
		cfg.MaxBackoff = 300 * time.Millisecond
		h := new(hooks)
		nw := k.network()
		w := k.run(k.client(netclient.WithHooks(h), kgo.Dialer(nw.Dial)), cfg, only(new(task)))
		for n := 1; n <= 3; n++ {
			time.Sleep(2 * cfg.MaxBackoff) // the bubble's clock: a Poll works for longer than a back-off
			nw.Inject(faultnet.Fault{Key: int16(kmsg.ShareFetch), Node: faultnet.Any, Times: 1, Action: faultnet.Answer, Code: kerr.ShareSessionLimitReached.Code})
			k.eventually(func() bool { return len(h.all()) == n }, "a Poll has failed")
		}
		for _, f := range h.all() {
			require.Equal(k, "poll", f.Op)
			require.ErrorIs(k, f.Err, kerr.ShareSessionLimitReached)
			require.Equal(k, h.all()[0].Backoff, f.Backoff)
		}
		require.NoError(k, w.stop())
	})
}

func TestStopWhileBrokersDoNotAnswer(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		nw, h := k.network(), new(hooks)
		cfg.StopTimeout = 100 * time.Millisecond
		tk := &task{put: k.mirror}
		w := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h)), cfg, only(tk))
		k.produce(1)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 1 }, "it works")
		nw.BlackholeAll()
		require.NoError(k, w.stop())
		require.Equal(k, 1, tk.stopped)
	})
}

func TestStopBeforeAnyBrokerAnswered(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		nw := k.network()
		nw.DownAll()
		for _, cfg := range []sharesink.Config{k.atLeastOnce(), k.exactlyOnce()} {
			w := k.run(k.client(kgo.Dialer(nw.Dial)), cfg, only(new(task)))
			k.eventually(func() bool { return nw.Conns() == 0 }, "nobody can be reached")
			require.NoError(k, w.stop())
		}
	})
}

// It never selects the dead letter topic.
func TestTopicsRegex(t *testing.T) {
	eachOf(t, 1, func(k *kit) {
		cfg := k.atLeastOnce()
		cfg.Topics, cfg.DeadLetterTopic = nil, k.letters
		cfg.TopicsRegex = k.in + "|" + k.letters
		h := new(hooks)
		tk := new(task)
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(tk))
		require.NoError(k, k.raw.ProduceSync(k.ctx(), &kgo.Record{Topic: k.letters, Value: []byte("dead")}).FirstErr())
		k.produce(5)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 5 }, "all are taken")
		require.NoError(k, w.stop())
		require.Equal(k, once("", 0, 5), tk.taken)
	})
}

func TestBrokerOutageDuringACommitLeavesOneOutput(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.SetUpShareGroup("invoices")
		e.WriteKeyed("orders", "tea", "7")
		outage.Brokers(t, e.Cluster, kmsg.EndTxn, outage.PastTimeouts)
		require.NoError(t, runSink(e.Within(outage.PastTimeouts+time.Minute), e.Client))
		e.RequireCommitted("invoices", "tea")
	})
}
