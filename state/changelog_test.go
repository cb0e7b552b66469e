package state_test

import (
	"context"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func TestAnUnfitChangelogFailsRunBeforeAnythingIsWritten(t *testing.T) {
	const compact, both = "cleanup.policy=compact", "cleanup.policy=compact,delete"
	expiry := []state.Opt{state.ExpireAfter(time.Hour)}
	for _, c := range []struct {
		want    string
		configs []string // nil if it is missing
		opts    []state.Opt
		grows   bool
		deletes bool
	}{
		{want: "create it with Table.CreateChangelog"},
		{want: `set it to "compact"`, configs: []string{"cleanup.policy=delete"}, deletes: true},
		{want: `set it to "compact"`, configs: []string{both}, deletes: true},
		{want: "it has 3 partitions, but the input \"t\" has 2", configs: []string{compact}, grows: true},
		{want: "retention.bytes is 1000", configs: []string{both, "retention.bytes=1000"}, opts: expiry, deletes: true},
		{want: "twice that time", configs: []string{both, "retention.ms=7000000"}, opts: expiry, deletes: true},
		{want: "CreateTime", configs: []string{both, "message.timestamp.type=LogAppendTime"}, opts: expiry},
	} {
		inBubble(t, func(k *kit) {
			if c.configs != nil {
				k.on(changelog).createTopic(c.configs...)
				if c.grows {
					k.grow(changelog)
				}
				require.ErrorContains(k, newTable(c.opts...).CreateChangelog(k.Ctx(), k.Client(), k.Topic), c.want)
			}
			k.write(0, "a")
			err := k.start(newTable(c.opts...)).failure()
			require.ErrorContains(k, err, c.want)
			require.Equal(k, c.deletes, strings.Contains(err.Error(), "values may already be lost"), "%v", err)
			require.Zero(k, k.Requests(kmsg.JoinGroup)+k.Requests(kmsg.OffsetCommit)+k.Requests(kmsg.Produce))
		})
	}
}

func (k *kit) grow(topic string) {
	k.Helper()
	grown, err := k.admin().UpdatePartitions(k.Ctx(), 3, topic)
	require.NoError(k, err)
	require.NoError(k, grown.Error())
}

func TestCreateChangelog(t *testing.T) {
	withTable(t, func(k *kit) {
		counts, nc := newTable(state.ExpireAfter(time.Hour)), k.Client()
		require.NoError(k, counts.CreateChangelog(k.Ctx(), nc, k.Topic), "it exists")
		described, err := k.admin().DescribeTopicConfigs(k.Ctx(), changelog)
		require.NoError(k, err)
		configs := make(map[string]string)
		for _, c := range described[0].Configs {
			configs[c.Key] = c.MaybeValue()
		}
		require.Equal(k, "compact,delete", configs["cleanup.policy"])
		require.Equal(k, strconv.FormatInt((2*time.Hour+7*24*time.Hour).Milliseconds(), 10), configs["retention.ms"])

		require.ErrorIs(k, counts.CreateChangelog(k.Ctx(), nc, "missing"), kerr.UnknownTopicOrPartition)
		require.ErrorIs(k, counts.CreateChangelog(k.Ctx(), nil, k.Topic), state.ErrInvalid)
		require.ErrorIs(k, counts.CreateChangelog(k.Ctx(), nc, ""), state.ErrInvalid)
		require.ErrorIs(k, counts.CreateChangelog(k.Ctx(), nc, changelog), state.ErrInvalid)
	}, state.ExpireAfter(time.Hour))
}

func TestARunningLoopStopsIfItsTopicsChange(t *testing.T) {
	for want, change := range map[string]func(*kit){
		"3 partitions instead of 2": func(k *kit) { k.grow(k.Topic) },
		`"log" was recreated`:       func(k *kit) { k.recreate(changelog, "cleanup.policy=compact") },
		"input topic was recreated": func(k *kit) { k.recreate(k.Topic) },
	} {
		withTable(t, func(k *kit) {
			k.write(0, "a")
			w := k.start(newTable()).commits(1)
			change(k)
			err := w.failure()
			require.ErrorIs(k, err, state.ErrMismatch)
			require.ErrorContains(k, err, want)
		})
	}
}

func TestAcceptOffsetsDoesNotAcceptARestoreThatAChangeHasInterrupted(t *testing.T) {
	withTable(t, func(k *kit) {
		k.on(changelog).begin("-other", 0, "x=1")
		w := k.start(newTable(state.AcceptOffsets())).restores(1)
		k.recreate(changelog, "cleanup.policy=compact")
		require.ErrorIs(k, w.failure(), state.ErrMismatch)
		require.NotContains(k, warningsIn(&k.log), "continuing because")
	})
}

// Other records succeed, because they write nothing.
func TestAChangelogThatCannotBeWrittenIsNoRecordsFault(t *testing.T) {
	for want, change := range map[*kerr.Error]func(*kit){
		kerr.UnknownTopicOrPartition: func(k *kit) {
			_, err := k.admin().DeleteTopic(k.Ctx(), changelog)
			require.NoError(k, err)
		},
		kerr.TopicAuthorizationFailed: func(k *kit) {
			k.cluster.Inject(txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.TopicAuthorizationFailed.Code})
		},
	} {
		withTable(t, func(k *kit) {
			counts := newTable()
			w := k.startLoop(k.source(), txnloop.Each(func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				if r.Partition == 1 {
					return nil
				}
				return counts.Set(tx, r, 1)
			}), counts.Opt(), txnloop.DeadLetters(deadLetters), txnloop.RetryFor(0)).restores(2)
			w.Pause()
			k.write(0, "a")
			k.write(1, "b", "c")
			change(k)
			w.Resume()
			require.ErrorIs(k, w.failure(), want)
			require.Empty(k, k.read(deadLetters))
		})
	}
}

func TestARunningLoopReportsARetentionAndContinues(t *testing.T) {
	withTable(t, func(k *kit) {
		w := k.start(newTable()).restores(2)
		bubble.Pass(2 * time.Minute)
		require.Empty(k, warningsIn(&k.log))
		k.configure(changelog, "cleanup.policy", "compact,delete")
		w.await("the report", func() bool { return strings.Contains(warningsIn(&k.log), "retention would delete values") })
		k.write(0, "a")
		w.commits(1).stop()
	})
}
