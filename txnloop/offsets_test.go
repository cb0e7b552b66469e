package txnloop_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

var startAtEnd = kgo.ConsumeStartOffset(kgo.NewOffset().AtEnd())

// recreateInput deletes the input topic, creates it again and writes the next n numbers to it.
func (k *kit) recreateInput(n int) {
	k.Helper()
	old := k.inputID()
	_, err := k.admin.DeleteTopic(k.Context(), k.in)
	require.NoError(k, err)
	k.eventually("the topic is recreated", func() bool {
		_, err := k.admin.CreateTopic(k.Context(), int32(k.partitions), 1, nil, k.in)
		return err == nil
	})
	// The controller has responded, but the broker may still accept records for the old topic.
	k.eventually("the broker knows the new topic", func() bool { id := k.inputID(); return id != old && id != [16]byte{} })
	k.produceBy(k.kgo(kgo.UnknownTopicRetries(-1), kgo.MetadataMinAge(100*time.Millisecond)), n)
}

// inputID returns the ID of the input topic according to a broker, or zero if it has none.
func (k *kit) inputID() [16]byte {
	k.Helper()
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &k.in}}
	resp, err := req.RequestWith(k.Context(), k.raw)
	require.NoError(k, err)
	return resp.Topics[0].TopicID
}

func TestRecreatedTopicIsReadFromItsStart(t *testing.T) {
	for name, uncommitted := range map[string]int{"while idle": 0, "while records are retried": 5} {
		t.Run(name, func(t *testing.T) {
			on(t, groups, 1, func(k *kit) {
				var isDown atomic.Bool
				p := k.process().run(k.consumerGroup(startAtEnd), retriable(k.failing(func(int) bool { return isDown.Load() })))
				p.awaitPartitions(1)
				k.produce(5)
				k.finished()
				if uncommitted > 0 {
					isDown.Store(true)
					k.produce(uncommitted)
					k.sent -= uncommitted // the new topic repeats these numbers, so output for the old records would be duplicates
					p.awaitFailure("handle")
				}
				k.recreateInput(20)
				isDown.Store(false)
				k.finished()
				k.eventually("the offset is that of the new topic", func() bool { return k.committed(0) == 20 })
				require.True(k, slices.ContainsFunc(p.failed("reset topic"), func(f txnloop.Failure) bool { return errors.Is(f.Err, txnsession.ErrTopicRecreated) }))
			})
		})
	}
}

func TestRecordsBeingRetriedSurviveARestartAtTheEnd(t *testing.T) {
	on(t, groups, 2, func(k *kit) {
		k.produce(6)
		k.sent = 0 // these are skipped
		p := k.process().run(k.consumerGroup(startAtEnd), k.failing(func(int) bool { return true }))
		p.awaitPartitions(2)
		require.Equal(k, []int64{3, 3}, []int64{k.committed(0), k.committed(1)})
		k.produce(4)
		p.awaitFailure("handle")
		require.NoError(k, p.stop())
		require.Zero(k, p.Stats().Transactions)
		require.Empty(k, p.commits)
		k.process().run(k.consumerGroup(startAtEnd), k.mirror)
		k.finished()
	})
}

// The input has offsets 2 to 9, whose timestamps are a minute apart.
func TestStartOffsetIsResolvedAndCommitted(t *testing.T) {
	on(t, []setup{cooperative, kip848, kafkaGroup, kafka39}, 1, func(k *kit) {
		first := time.Now().Add(-time.Hour)
		for i := range 10 {
			r := &kgo.Record{Topic: k.in, Value: fmt.Append(nil, i), Timestamp: first.Add(time.Duration(i) * time.Minute)}
			require.NoError(k, k.raw.ProduceSync(k.Context(), r).FirstErr())
		}
		k.deleteRecordsBefore(2)
		lookbackStart := int64(7)
		if k.kafka != nil && !k.kafka.Has(kafkatest.MaxTimestamp) {
			lookbackStart = 10 // it is measured from the current time
		}
		from, at := kgo.ConsumeStartOffset, kgo.NewOffset()
		cases := map[string]struct {
			opt  kgo.Opt
			want int64
		}{
			"start":             {from(at.AtStart()), 2},
			"after-start":       {from(at.AtStart().Relative(3)), 5},
			"far-after-start":   {from(at.AtStart().Relative(100)), 10},
			"end":               {from(at.AtEnd()), 10},
			"before-end":        {from(at.AtEnd().Relative(-3)), 7},
			"far-before-end":    {from(at.AtEnd().Relative(-100)), 2},
			"exact":             {from(at.At(4)), 4},
			"exact-relative":    {from(at.At(4).Relative(2)), 6},
			"timestamp":         {from(at.AfterMilli(first.Add(330 * time.Second).UnixMilli())), 6},
			"future-timestamp":  {from(at.AfterMilli(first.Add(2 * time.Hour).UnixMilli())), 10},
			"lookback":          {from(kgo.LookbackOffset(150 * time.Second)), lookbackStart},
			"reset-offset-only": {kgo.ConsumeResetOffset(at.AtEnd()), 10},
			"adjusted": {kgo.AdjustFetchOffsetsFn(func(_ context.Context, offsets map[string]map[int32]kgo.Offset) (map[string]map[int32]kgo.Offset, error) {
				offsets[k.in][0] = at.AtEnd().Relative(-2)
				return offsets, nil
			}), 8},
		}
		group, processes := k.group, make(map[string]*process)
		for name, c := range cases {
			k.group = group + "-" + name
			processes[name] = k.process().run(k.consumerGroup(c.opt), retriable(oneByOne(k.failing(func(int) bool { return true }))))
		}
		for name := range cases {
			processes[name].awaitPartitions(1)
		}
		k.sent = 10
		k.produce(1)
		for name, c := range cases {
			k.group = group + "-" + name
			require.Equal(k, c.want, k.committed(0), name)
			var fetched *txnloop.RecordError
			require.ErrorAs(k, processes[name].awaitFailure("handle").Err, &fetched)
			require.Equal(k, c.want, fetched.Offset, name)
			processes[name].cancel()
		}
	})
}

// In a compacted topic, a leader can find no offset for a time although it has later records.
func TestStartTimeIsFoundIfTheLeadersLookupFindsNothing(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		first := time.Now().Add(-time.Hour)
		for i := range 10 {
			r := &kgo.Record{Topic: k.in, Value: fmt.Append(nil, i), Timestamp: first.Add(time.Duration(i) * time.Minute)}
			require.NoError(k, k.raw.ProduceSync(k.Context(), r).FirstErr())
		}
		group := k.group
		for name, c := range map[string]struct {
			start kgo.Offset
			want  int64
		}{
			"before-all": {kgo.NewOffset().AfterMilli(first.Add(-time.Minute).UnixMilli()), 0},
			"between":    {kgo.NewOffset().AfterMilli(first.Add(330 * time.Second).UnixMilli()), 6},
			"after-all":  {kgo.NewOffset().AfterMilli(time.Now().UnixMilli()), 10},
			"lookback":   {kgo.LookbackOffset(150 * time.Second), 7},
		} {
			k.group = group + "-" + name
			p := k.process()
			lookups := p.net.Inject(faultnet.TimeLookupsFindNothing())
			readsFromStart := p.net.Inject(faultnet.Fault{
				Key: int16(kmsg.Fetch), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
				Match: func(r faultnet.Request) bool {
					req, _ := r.Decode()
					topics := req.(*kmsg.FetchRequest).Topics
					return len(topics) > 0 && topics[0].Partitions[0].FetchOffset == 0
				},
			})
			p.run(k.consumerGroup(kgo.ConsumeStartOffset(c.start)), retriable(k.failing(func(int) bool { return true })))
			p.awaitPartitions(1)
			require.Positive(k, lookups.Hits(), name)
			require.Equal(k, c.want, k.committed(0), name)
			require.Equal(k, name != "after-all", readsFromStart.Hits() > 0, "%s: only a wrong lookup costs a scan", name)
			require.NoError(k, p.stop())
		}
	})
}

// In each case, the leaders find no offset for the start time, and each partition has a record that is recent enough.
func TestAStartTimeSkipsNoRecordIfTheSearchForItIsHindered(t *testing.T) {
	const partitions = 20 // more than are searched at a time
	noMaxTimestamp := faultnet.Fault{
		Key: int16(kmsg.ListOffsets), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Answer, Code: kerr.UnsupportedVersion.Code, Match: isMaxTimestamp,
	}
	slowFetches := faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Times: 2, Action: faultnet.Delay, Delay: 4 * time.Second}
	for name, c := range map[string]struct {
		faults      []faultnet.Fault
		endsWithOld bool
	}{
		"the last record is old":           {endsWithOld: true},
		"the scans time out":               {faults: []faultnet.Fault{slowFetches}},
		"no highest timestamp":             {faults: []faultnet.Fault{noMaxTimestamp}},
		"the last batch cannot be fetched": {faults: []faultnet.Fault{noMaxTimestamp, slowFetches}},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, partitions, func(k *kit) {
				start := time.Now().Add(-time.Minute)
				k.produce(partitions)
				for i := int32(0); c.endsWithOld && i < partitions; i++ {
					old := &kgo.Record{Topic: k.in, Partition: i, Timestamp: start.Add(-time.Hour)}
					require.NoError(k, k.raw.ProduceSync(k.Context(), old).FirstErr())
				}
				p := k.process()
				injected := []*faultnet.Injection{p.net.Inject(faultnet.TimeLookupsFindNothing())}
				for _, f := range c.faults {
					injected = append(injected, p.net.Inject(f))
				}
				from := kgo.ConsumeStartOffset(kgo.NewOffset().AfterMilli(start.UnixMilli()))
				p.run(k.consumerGroup(from), retriable(k.failing(func(int) bool { return true })))
				p.awaitPartitions(partitions)
				for i := range int32(partitions) {
					require.Zero(k, k.committed(i), "partition %d", i)
				}
				for _, fault := range injected {
					require.Positive(k, fault.Hits())
				}
			})
		})
	}
}

func TestAtCommittedEndsRunWithoutACommittedOffset(t *testing.T) {
	on(t, []setup{cooperative, kip848, kafkaGroup}, 1, func(k *kit) {
		k.produce(3)
		in := k.consumerGroup(kgo.ConsumeStartOffset(kgo.NewOffset().AtCommitted()))
		require.ErrorContains(k, k.process().run(in, k.mirror).wait(), "no committed offset")
		require.NoError(k, k.admin.CommitAllOffsets(k.Context(), k.group, kadm.Offsets{k.in: {0: {Topic: k.in, LeaderEpoch: -1}}}))
		k.process().run(in, k.mirror)
		k.finished()
	})
}

func TestStartOffsetCommitIsRetried(t *testing.T) {
	on(t, []setup{cooperative, kip848}, 1, func(k *kit) {
		k.produce(3)
		k.sent = 0
		p := k.process()
		faults := []*faultnet.Injection{
			p.inject(kmsg.ListOffsets, faultnet.Answer, 3, kerr.LeaderNotAvailable.Code),
			p.inject(kmsg.OffsetCommit, faultnet.CutBefore, 1, 0),
			p.inject(kmsg.OffsetCommit, faultnet.Answer, 1, kerr.CoordinatorLoadInProgress.Code),
		}
		p.run(k.consumerGroup(startAtEnd), k.mirror)
		p.awaitPartitions(1)
		require.EqualValues(k, 3, k.committed(0))
		for _, f := range faults {
			require.Positive(k, f.Hits())
		}
		k.produce(2)
		k.finished()
	})
}

// offsetsSent returns the offsets that the process has sent for a partition in transactions.
func (p *process) offsetsSent(partition int32) (offsets []int64) {
	for _, logged := range p.net.Log() {
		if logged.Key != int16(kmsg.TxnOffsetCommit) {
			continue
		}
		req, err := logged.Decode()
		require.NoError(p.k, err)
		for _, sent := range req.(*kmsg.TxnOffsetCommitRequest).Topics[0].Partitions {
			if sent.Partition == partition {
				offsets = append(offsets, sent.Offset)
			}
		}
	}
	return offsets
}

// A broker expires the offset of a quiet partition by the time of its last commit.
func TestIdleOffsetsAreRecommittedPeriodically(t *testing.T) {
	on(t, embeddedGroups, 2, func(k *kit) {
		k.produce(1)
		p := k.run(k.mirror)
		k.finished()
		stats := p.Stats()
		k.pass(100 * time.Second)
		require.Equal(k, []int64{1, 1, 1, 1}, p.offsetsSent(0))
		require.Equal(k, []int64{0, 0, 0}, p.offsetsSent(1), "also one that has never had a record")
		require.Equal(k, 4, p.net.Requests(int16(kmsg.EndTxn)))
		require.NoError(k, p.stop())
		require.Equal(k, stats, p.Stats())
		require.Len(k, p.commits, 1)
		require.Empty(k, p.failures)
	})
}

func TestIdleOffsetsAreRecommittedAtShutdown(t *testing.T) {
	on(t, []setup{cooperative, eagerTV0, kafkaGroup, kafka39}, 1, func(k *kit) {
		k.produce(3)
		p := k.run(retriable(k.failing(oneOf(2))), txnloop.MaxRecords(1), txnloop.CommitEvery(time.Second))
		p.awaitRecords(2)
		k.eventually("the offset is old enough", func() bool { return time.Since(p.Status().LastCommit) > 10*time.Second })
		stats, sent, ended := p.Stats(), p.offsetsSent(0), p.net.Requests(int16(kmsg.EndTxn))
		require.NoError(k, p.stop())
		require.Equal(k, append(sent, 2), p.offsetsSent(0), "not the offset after the buffered record")
		require.Equal(k, ended+1, p.net.Requests(int16(kmsg.EndTxn)))
		k.eventually("the offset is unchanged", func() bool { return k.committed(0) == 2 })
		require.Equal(k, stats.Transactions, p.Stats().Transactions)
		require.Len(k, p.commits, int(stats.Transactions))
		require.Empty(k, p.failed("commit"))
	})
}

func (k *kit) deleteRecordsBefore(offset int64) {
	k.Helper()
	deleted, err := k.admin.DeleteRecords(k.Context(), kadm.Offsets{k.in: {0: {Topic: k.in, At: offset}}})
	require.NoError(k, err)
	require.NoError(k, deleted.Error())
}

// loseRecords commits offset 2, writes offsets 2 to 9, and deletes those before the given one.
func (k *kit) loseRecords(before int64) {
	k.produce(2)
	p := k.run(k.mirror)
	k.finished()
	require.NoError(k, p.stop())
	k.produce(8)
	k.deleteRecordsBefore(before)
}

func TestOffsetsSkippedByRetentionAreReported(t *testing.T) {
	for name, before := range map[string]int64{"some records": 6, "all records": 10} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative, kip848}, 1, func(k *kit) {
				k.loseRecords(before)
				p := k.run(k.mirror)
				k.pass(15 * time.Second)
				require.Len(k, p.failed("reset offset"), 1)
				require.ErrorContains(k, p.failed("reset offset")[0].Err, fmt.Sprintf(`partition 0 of topic "in": offsets 2 to %d were deleted`, before-1))
				k.produce(1)
				p.awaitRecords(11 - int(before))
				require.Len(k, p.failed("reset offset"), 1)
				require.NoError(k, p.Status().Err)
			})
		})
	}
}

func TestNoResetOffsetEndsRunAtAGap(t *testing.T) {
	on(t, []setup{cooperative, kip848}, 1, func(k *kit) {
		k.loseRecords(6)
		err := k.process().run(k.consumerGroup(kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NoResetOffset())), k.mirror).wait()
		require.ErrorIs(k, err, kerr.OffsetOutOfRange)
		require.ErrorContains(k, err, `partition 0 of topic "in": offset 2 `)
		require.EqualValues(k, 2, k.committed(0))
	})
}
