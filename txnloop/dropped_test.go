package txnloop_test

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

const opFind = "find dropped records"

var withClaimsAnywhere = []setup{withClaims, kafkaShare}

func (k *kit) finding(h txnloop.Handler, opts ...txnloop.Opt) *process {
	return k.run(h, append(opts, txnloop.DeadLetters(k.letters))...)
}

// storeBaseline runs a loop until it has processed one more record.
func (k *kit) storeBaseline() {
	k.Helper()
	k.produce(1)
	p := k.finding(k.mirror)
	p.awaitRecords(1)
	require.NoError(k, p.stop())
}

// drop makes the group give up on its next n records, as it does when their deliveries are used up.
func (k *kit) drop(n int) []int {
	k.Helper()
	numbers, partitions := k.passWithoutClaims(n)
	require.NoError(k, shareconsumer.MarkDropped(k.Context(), k.nc, k.claimLog(), k.group, k.in, partitions...))
	return numbers
}

// passWithoutClaims has a member without the claim log reject the group's next n records.
func (k *kit) passWithoutClaims(n int) (numbers []int, partitions []int32) {
	k.Helper()
	c, err := shareconsumer.New(k.nc, k.group, shareconsumer.Topics(k.in))
	require.NoError(k, err)
	for len(numbers) < n {
		b, err := c.Poll(k.Context(), n-len(numbers))
		require.NoError(k, err)
		for _, r := range b.Records {
			numbers = append(numbers, number(r.Record))
			partitions = append(partitions, r.Partition)
			r.Ack(kgo.AckReject)
		}
	}
	require.NoError(k, c.Close(k.Context()))
	return numbers, partitions
}

// produceInTransaction writes the next n numbers, which count as input only if it commits.
func (k *kit) produceInTransaction(n int, commit kgo.TransactionEndTry) {
	k.Helper()
	cl := k.kgo(kgo.TransactionalID("upstream-" + k.in))
	require.NoError(k, cl.BeginTransaction())
	k.produceBy(cl, n)
	require.NoError(k, cl.EndTransaction(k.Context(), commit))
	if !commit {
		k.sent -= n
	}
}

func (k *kit) moveGroupTo(offset int64) {
	k.Helper()
	req := kmsg.NewPtrAlterShareGroupOffsetsRequest()
	req.GroupID = k.group
	req.Topics = []kmsg.AlterShareGroupOffsetsRequestTopic{{Topic: k.in, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: offset}}}}
	resp, err := req.RequestWith(k.Context(), k.raw)
	require.NoError(k, err)
	require.Zero(k, resp.ErrorCode)
	require.Zero(k, resp.Topics[0].Partitions[0].ErrorCode)
}

// onGapReads applies to the process's fetches of the input. Those of the claim log read uncommitted.
func (p *process) onGapReads(a faultnet.Action) *faultnet.Injection {
	return p.net.Inject(faultnet.Fault{
		Key: int16(kmsg.Fetch), Node: faultnet.Any, Action: a, Times: faultnet.Forever, Edit: func(kmsg.Request, kmsg.Response) {},
		Match: func(r faultnet.Request) bool {
			req, err := r.Decode()
			return err == nil && req.(*kmsg.FetchRequest).IsolationLevel == 1
		},
	})
}

// The first record kills each process that gets it, in a group that is new.
func TestRecordThatKillsItsProcessIsDeadLettered(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		k.produce(1)
		for range 5 {
			called, dead := make(chan struct{}), make(chan struct{})
			p := k.finding(func(context.Context, *txnloop.Tx, []*kgo.Record) error {
				close(called)
				<-dead
				return errBad
			})
			<-called
			p.net.DownAll()
			p.cancel()
			close(dead)
			_ = p.wait()
		}
		k.produce(5)
		var calls callLog
		p := k.finding(calls.wrap(k.mirror))
		k.finished(0)
		require.NotContains(k, calls.all(), 0)
		require.ErrorContains(k, p.awaitFailure("last delivery").Err, "offset 0 of partition 0")
		require.Empty(k, p.failed(opFind))
	})
}

// Markers and aborted records leave gaps too. The last drop is followed by no acknowledgement.
func TestOnlyCommittedRecordsCountAsDropped(t *testing.T) {
	on(t, withClaimsAnywhere, 1, func(k *kit) {
		k.storeBaseline()
		k.produceInTransaction(2, kgo.TryCommit)
		k.produceInTransaction(3, kgo.TryAbort)
		k.produceInTransaction(2, kgo.TryCommit)
		dropped := k.drop(4)
		var calls callLog
		p := k.finding(calls.wrap(k.mirror), txnloop.Members(3))
		k.finished(dropped...)
		require.Empty(k, calls.all())
		letter := k.records(k.letters)[0]
		require.Contains(k, letter.Headers, kgo.RecordHeader{Key: "h", Value: []byte("v")})
		require.Contains(k, letter.Headers, kgo.RecordHeader{Key: "__connect.errors.offset", Value: []byte(strconv.Itoa(number(letter)))})
		require.NoError(k, p.stop())
		require.Equal(k, 4, p.recordsFailed("last delivery"))
		require.Empty(k, p.failed(opFind))
		k.finished(dropped...)
	})
}

func TestPatternFindsDroppedRecordsInAnIdleTopic(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		k.storeBaseline()
		k.produce(2)
		dropped := k.drop(2)
		in := txnloop.ShareGroupMatching(k.group, regexp.MustCompile("^"+k.in+"$"), shareconsumer.ClaimLog(k.claimLog()))
		k.process().run(in, k.mirror, txnloop.DeadLetters(k.letters))
		k.finished(dropped...)
	})
}

func TestManyDroppedRecordsAreDeadLetteredOnce(t *testing.T) {
	on(t, []setup{withClaims}, 3, func(k *kit) {
		k.storeBaseline()
		k.produce(2500)
		dropped := k.drop(2500)
		a, b := k.finding(k.mirror), k.finding(k.mirror)
		a.inject(kmsg.EndTxn, faultnet.CutAfter, 2, 0)
		k.produce(30)
		k.finished(dropped...)
		k.pass(2 * time.Minute)
		k.finished(dropped...)
		require.Empty(k, slices.Concat(a.failed(opFind), b.failed(opFind)))
	})
}

// Checkpoints are written and the log is trimmed while the gap cannot be read.
func TestCheckpointsKeepTheGapOfADroppedRecord(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		k.storeBaseline()
		k.produce(1)
		dropped := k.drop(1)
		p := k.process()
		unreadable := p.onGapReads(faultnet.CutBefore)
		p.run(k.source(), k.mirror, txnloop.DeadLetters(k.letters))
		for range 6 {
			k.produce(1)
			k.pass(10 * time.Second)
		}
		p.awaitFailure(opFind)
		require.Positive(k, unreadable.Hits())
		starts, err := k.admin.ListStartOffsets(k.Context(), k.claimLog())
		require.NoError(k, err)
		require.Positive(k, starts[k.claimLog()][0].Offset)
		require.NoError(k, p.stop())
		require.Empty(k, k.read(k.letters))

		k.finding(k.mirror)
		k.finished(dropped...)
	})
}

// The first process sees the markers in its share fetches. The second exits before it searches, and has noted them.
func TestMarkersAreNotFetchedAgain(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		reads := func(transactions int, lifetime time.Duration) int {
			for range transactions {
				k.produceInTransaction(200, kgo.TryCommit)
			}
			p := k.process()
			gaps := p.onGapReads(faultnet.Rewrite)
			p.run(k.source(), k.mirror, txnloop.DeadLetters(k.letters))
			k.pass(lifetime)
			require.NoError(k, p.stop())
			k.finished()
			return gaps.Hits()
		}
		require.Zero(k, reads(3, time.Minute))
		require.Zero(k, reads(2, 400*time.Millisecond))
		require.Zero(k, reads(0, time.Minute))
	})
}

func TestRecordsBeforeTheBaselineAreNotDropped(t *testing.T) {
	for name, skip := range map[string]func(*kit){
		"accepted without a claim":       func(k *kit) { k.passWithoutClaims(10) },
		"a group that starts at the end": func(k *kit) { k.config(map[string]string{"share.auto.offset.reset": "latest"}) },
		"deleted":                        func(k *kit) { k.deleteInputBelow(10) },
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{withClaims}, 1, func(k *kit) {
				k.produce(10)
				skip(k)
				p := k.finding(k.mirror)
				k.pass(time.Minute)
				k.produce(1)
				k.pass(time.Minute)
				require.NoError(k, p.stop())
				k.produce(1)
				k.drop(1)
				p2 := k.finding(k.mirror)
				k.pass(time.Minute)
				require.Equal(k, []int{10}, k.read(k.out))
				require.Equal(k, []int{11}, k.read(k.letters))
				require.Empty(k, slices.Concat(p.failed(opFind), p2.failed(opFind)))
			})
		})
	}
}

func (k *kit) deleteInputBelow(offset int64) {
	k.Helper()
	var below kadm.Offsets
	below.AddOffset(k.in, 0, offset, -1)
	deleted, err := k.admin.DeleteRecords(k.Context(), below)
	require.NoError(k, err)
	require.NoError(k, deleted.Error())
}

func TestDroppedRecordsThatRetentionRemovedAreReported(t *testing.T) {
	on(t, withClaimsAnywhere, 1, func(k *kit) {
		k.storeBaseline()
		k.produce(4)
		k.drop(4)
		k.deleteInputBelow(3)
		p := k.finding(k.mirror)
		f := p.awaitFailure(opFind)
		require.True(k, f.Fatal)
		require.ErrorContains(k, f.Err, "between offsets 1 and")
		require.ErrorContains(k, f.Err, "retention")
		k.eventually("the others are dead-lettered", func() bool { return slices.Equal([]int{3, 4}, k.read(k.letters)) })
	})
}

func TestForwardResetMustBeConfirmed(t *testing.T) {
	for name, confirm := range map[string]func(*kit){
		"MarkSkipped": func(k *kit) {
			require.NoError(k, shareconsumer.MarkSkipped(k.Context(), k.nc, k.claimLog(), k.group, k.in))
		},
		"BumpGeneration": func(k *kit) {
			_, err := shareconsumer.BumpGeneration(k.Context(), k.nc, k.claimLog(), k.group)
			require.NoError(k, err)
		},
		"moved back": func(k *kit) {
			k.moveGroupTo(1)
			p := k.finding(k.mirror)
			k.finished()
			require.NoError(k, p.stop())
		},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{withClaims}, 1, func(k *kit) {
				k.storeBaseline()
				k.produce(3)
				k.moveGroupTo(int64(k.sent))
				err := k.finding(k.mirror).wait()
				require.ErrorIs(k, err, shareconsumer.ErrClaimLogConfig)
				require.ErrorContains(k, err, "between offsets 1 and 3")
				pattern := txnloop.ShareGroupMatching(k.group, regexp.MustCompile("^"+k.in+"$"), shareconsumer.ClaimLog(k.claimLog()))
				require.ErrorIs(k, k.process().run(pattern, k.mirror).wait(), shareconsumer.ErrClaimLogConfig)

				confirm(k)
				k.storeBaseline()
				k.produce(1)
				dropped := k.drop(1)
				k.finding(k.mirror)
				k.pass(time.Minute)
				require.Equal(k, dropped, k.read(k.letters))
			})
		})
	}
}

func TestMarkSkippedLeavesOtherPartitionsAlone(t *testing.T) {
	on(t, []setup{withClaims}, 2, func(k *kit) {
		k.storeBaseline()
		k.produce(1)
		dropped := k.drop(1) // in partition 1
		k.produce(1)
		k.moveGroupTo(2)
		mark := func(topic string, partitions ...int32) error {
			return shareconsumer.MarkSkipped(k.Context(), k.nc, k.claimLog(), k.group, topic, partitions...)
		}
		require.ErrorContains(k, mark(k.in, 0, 7), "partition 7")
		require.ErrorContains(k, mark("missing"), "does not exist")
		require.NoError(k, mark(k.in, 0))
		k.finding(k.mirror)
		k.pass(time.Minute)
		require.Equal(k, dropped, k.read(k.letters))
		require.Equal(k, []int{0}, k.read(k.out))
	})
}

func TestDroppedRecordsReachTheHandlerWithoutADeadLetterTopic(t *testing.T) {
	on(t, []setup{withClaims}, 2, func(k *kit) {
		k.storeBaseline()
		k.produce(40)
		k.drop(40)
		p := k.run(k.mirror, txnloop.Members(3))
		k.finished()
		require.NoError(k, p.stop())
		require.Empty(k, slices.Concat(p.failed(opFind), p.failed("last delivery")))
	})
}

// Kafka drops the records with the fifth restart.
func TestRestartsDuringAnOutageLoseNothing(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		k.produce(10)
		for range 8 {
			p := k.run(func(context.Context, *txnloop.Tx, []*kgo.Record) error { return txnloop.Retriable(errBad) })
			k.pass(20 * time.Second)
			require.NoError(k, p.stop())
		}
		offsets, err := k.admin.DescribeShareGroupOffsets(k.Context(), k.group)
		require.NoError(k, err)
		require.Positive(k, offsets[k.group].Offsets[k.in][0].StartOffset, "Kafka has dropped records")
		k.run(k.mirror)
		k.finished()
	})
}
