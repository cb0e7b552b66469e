package sharesink_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// replayFor writes one record for each group. Their values are the next numbers.
func (k *kit) replayFor(groups ...string) {
	k.Helper()
	var rs []*kgo.Record
	for _, group := range groups {
		r := &kgo.Record{Topic: k.in, Value: fmt.Append(nil, k.sent)}
		r.Headers = append(r.Headers, replaytag.For(r, group))
		rs = append(rs, r)
		k.sent++
	}
	require.NoError(k, k.raw.ProduceSync(k.ctx(), rs...).FirstErr())
}

func TestReplayForAnotherGroupIsPassedOver(t *testing.T) {
	releasedModes(t, []backend{embedded, kafka44}, func(k *kit, cfg sharesink.Config) {
		cfg.Name, cfg.DeadLetterTopic = "other", k.letters // a name is not a group
		h, began := new(hooks), time.Now()
		k.replayFor("other")
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: k.mirrorBut(func(value string) bool { return value == "3" })}))
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 1 }, "it is accepted alone")
		k.replayFor(k.name, "other", k.name, "other")
		k.eventually(func() bool { a, r, _ := h.sum(); return a == 4 && r == 1 }, "all are finished")
		require.NoError(k, w.stop())
		require.Equal(k, once("out ", 1, 2), k.read(k.out))
		require.Equal(k, once("", 3, 4), k.read(k.letters))
		require.Contains(k, k.records(k.letters)[0].Headers, kgo.RecordHeader{Key: replaytag.GroupHeader, Value: []byte(k.name)})
		require.LessOrEqual(k, h.commits[0].Age, time.Since(began))
		k.nothingLeft()
	})
}

func TestReplayForAnotherGroupDoesNotFailWithItsBatch(t *testing.T) {
	for name, newTask := range map[string]func() sharesink.Task{
		"put":   func() sharesink.Task { return refuseAll(errDown) },
		"flush": func() sharesink.Task { return &bufferingTask{task: new(task), flush: refuseAll(errDown).put} },
	} {
		t.Run(name, func(t *testing.T) {
			bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
				cfg.DeadLetterTopic, cfg.OnFatal = k.letters, sharesink.RejectAndContinue
				h := new(hooks)
				w := k.runWarm(cfg, h, newTask)
				k.replayFor("other", k.name, "other")
				k.eventually(func() bool { a, r, _ := h.sum(); return a == 2 && r == 1 }, "only one is rejected")
				require.NoError(k, w.stop())
				require.Equal(k, once("", 1, 2), k.read(k.letters))
				k.nothingLeft()
			})
		})
	}
}

func TestReplayForAnotherGroupDoesNotEndABackoff(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		cfg.MaxBackoff, cfg.Consumer["max.poll.records"] = time.Minute, "2"
		for range 30 {
			k.replayFor(k.name, "other")
		}
		tried := make(map[int64]bool)
		w := k.run(k.nc, cfg, only(&task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			tried[rs[0].Offset] = true
			return sharesink.Retriable(errDown)
		}}))
		time.Sleep(20 * time.Second) // the bubble's clock
		require.NoError(k, w.stop())
		require.NotEmpty(k, tried)
		require.Less(k, len(tried), 12)
	})
}

// The record was forwarded from the topic that its tag names, and the task sends it back there.
func TestReplayTagAppliesToTheRecordAsRead(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		tag := replaytag.For(&kgo.Record{Topic: k.out, Value: []byte("0")}, "other")
		require.NoError(k, k.raw.ProduceSync(k.ctx(), &kgo.Record{Value: []byte("0"), Headers: []kgo.RecordHeader{tag}}).FirstErr())
		w := k.run(k.nc, cfg, only(&task{put: k.failFor(0, func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			rs[0].Topic = k.out
			return sharesink.Retriable(errDown)
		})}))
		k.eventually(func() bool { return len(k.read(k.out)) == 1 }, "it is put again")
		require.NoError(k, w.stop())
	})
}
