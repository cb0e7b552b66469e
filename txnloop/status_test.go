package txnloop_test

import (
	"context"
	"log"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

// reportLimit is how soon whatever blocks progress must be reported.
const reportLimit = 15 * time.Second

// requireReported asserts that a problem that has just begun reaches Status and HookFailure in time.
func (p *process) requireReported() txnloop.Status {
	p.k.Helper()
	p.k.pass(reportLimit)
	st := p.Status()
	require.Error(p.k, st.Err)
	p.mu.Lock()
	defer p.mu.Unlock()
	require.NotEmpty(p.k, p.failures)
	return st
}

func (p *process) awaitHealthy() {
	p.k.Helper()
	p.k.eventually("the loop is healthy", func() bool { st := p.Status(); return st.Ready && st.Err == nil })
}

func TestStatusFollowsTheLoop(t *testing.T) {
	on(t, embeddedGroups, 2, func(k *kit) {
		var recovered atomic.Bool
		p := k.process().create(k.source(), oneByOne(retriable(k.failing(func(n int) bool { return n == 4 && !recovered.Load() }))), txnloop.Members(2))
		require.Zero(k, p.Status())
		p.start()
		k.pass(10 * time.Second)
		require.Equal(k, txnloop.Status{Ready: true, Partitions: []txnloop.PartitionStatus{{Topic: k.in}, {Topic: k.in, Partition: 1}}}, p.Status())

		began := time.Now()
		k.produce(10)
		k.pass(10 * time.Second)
		st := p.Status()
		require.True(k, st.Ready)
		var blocked *txnloop.RecordError
		require.ErrorAs(k, st.Err, &blocked)
		require.Equal(k, []any{k.in, int32(0), int64(2)}, []any{blocked.Topic, blocked.Partition, blocked.Offset})
		require.WithinRange(k, st.LastCommit, began, time.Now())
		require.WithinRange(k, st.Partitions[0].BlockedSince, began, began.Add(time.Second))
		st.Partitions[0].BlockedSince = time.Time{}
		require.Equal(k, []txnloop.PartitionStatus{{Topic: k.in, Offset: 2, Lag: 3}, {Topic: k.in, Partition: 1, Offset: 5}}, st.Partitions)

		recovered.Store(true)
		k.finished()
		st = p.Status()
		require.NoError(k, st.Err)
		require.Equal(k, txnloop.PartitionStatus{Topic: k.in, Offset: 5}, st.Partitions[0])
		require.NoError(k, p.stop())
		require.Equal(k, txnloop.Status{LastCommit: st.LastCommit}, p.Status())
	})
}

func TestStatusOfAShareGroupHasTheRecordsThatItHolds(t *testing.T) {
	on(t, []setup{withClaims, withKIP1289}, 2, func(k *kit) {
		k.produce(10)
		p := k.run(oneByOne(retriable(k.failing(oneOf(4)))))
		k.pass(10 * time.Second)
		st := p.Status()
		require.True(k, st.Ready)
		require.ErrorIs(k, st.Err, errBad)
		require.NotZero(k, st.Partitions[0].BlockedSince)
		st.Partitions[0].BlockedSince = time.Time{}
		require.Equal(k, []txnloop.PartitionStatus{{Topic: k.in, Offset: 2, Lag: -1}, {Topic: k.in, Partition: 1, Offset: -1, Lag: -1}}, st.Partitions)
	})
}

func TestLoopThatNeverConnectedIsReported(t *testing.T) {
	for name, cut := range map[string]func(*faultnet.Net){"connection refused": (*faultnet.Net).DownAll, "no response": (*faultnet.Net).BlackholeAll} {
		t.Run(name, func(t *testing.T) {
			on(t, embedded, 1, func(k *kit) {
				k.produce(1)
				p := k.process()
				cut(p.net)
				st := p.run(k.source(), k.mirror).requireReported()
				require.False(k, st.Ready)
				require.ErrorContains(k, st.Err, "no broker responds")
				k.pass(3 * time.Minute)
				p.net.Reset()
				k.finished()
				p.awaitHealthy()
			})
		})
	}
}

func TestIdleLoopThatLosesTheClusterIsReported(t *testing.T) {
	on(t, append([]setup{withClaims}, embeddedGroups...), 1, func(k *kit) {
		p := k.run(k.mirror)
		p.awaitPartitions(1)
		p.net.BlackholeAll()
		require.False(k, p.requireReported().Ready)
		p.net.HealAll()
		p.awaitHealthy()
	})
}

func TestBlockedRequestsAreReported(t *testing.T) {
	groupsAndShare := []setup{cooperative, withClaims}
	for name, c := range map[string]struct {
		setups []setup
		key    kmsg.Key
		code   *kerr.Error // nil: no response
		want   string
	}{
		"initialize, no response":    {groupsAndShare, kmsg.InitProducerID, nil, "transaction"},
		"produce, no response":       {groupsAndShare, kmsg.Produce, nil, "transaction"},
		"produce, too few replicas":  {groupsAndShare, kmsg.Produce, kerr.NotEnoughReplicas, "transaction"},
		"commit, no response":        {groupsAndShare, kmsg.EndTxn, nil, "transaction"},
		"commit, no coordinator":     {groupsAndShare, kmsg.EndTxn, kerr.CoordinatorNotAvailable, "transaction"},
		"offsets rejected":           {[]setup{cooperative}, kmsg.TxnOffsetCommit, kerr.UnknownMemberID, "UNKNOWN_MEMBER_ID"},
		"fetch, no response":         {[]setup{cooperative}, kmsg.Fetch, nil, `partition 0 of topic "in": fetches return nothing from offset 0`},
		"fetch, storage error":       {[]setup{cooperative}, kmsg.Fetch, kerr.KafkaStorageError, `partition 0 of topic "in"`},
		"share fetch, no response":   {[]setup{withClaims}, kmsg.ShareFetch, nil, `partition 0 of topic "in"`},
		"share fetch, storage error": {[]setup{withClaims}, kmsg.ShareFetch, kerr.KafkaStorageError, `partition 0 of topic "in"`},
		"fetch offsets, unstable":    {[]setup{cooperative}, kmsg.OffsetFetch, kerr.UnstableOffsetCommit, "offsets of newly assigned partitions"},
		"join, no response":          {[]setup{cooperative}, kmsg.JoinGroup, nil, "joining"},
		"join, group is full":        {[]setup{cooperative}, kmsg.JoinGroup, kerr.GroupMaxSizeReached, "GROUP_MAX_SIZE_REACHED"},
		"KIP-848 join, no response":  {[]setup{kip848}, kmsg.ConsumerGroupHeartbeat, nil, "joining"},
		"share join, no response":    {[]setup{withClaims}, kmsg.ShareGroupHeartbeat, nil, ""},
		"share join, group is full":  {[]setup{withClaims}, kmsg.ShareGroupHeartbeat, kerr.GroupMaxSizeReached, "GROUP_MAX_SIZE_REACHED"},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, c.setups, 1, func(k *kit) {
				k.produce(3)
				p := k.process()
				fault := faultnet.Fault{Key: int16(c.key), Node: faultnet.Any, Action: faultnet.DelayRequest, Times: faultnet.Forever}
				if c.code != nil {
					fault.Action, fault.Code, fault.Delay = faultnet.Answer, c.code.Code, 50*time.Millisecond
				}
				fault.Match = sparesClaimLogNotes
				blocked := p.net.Inject(fault)
				p.run(k.source(), k.mirror)
				require.NoError(k, blocked.WaitHits(k.Context(), 1))
				require.ErrorContains(k, p.requireReported().Err, c.want)
				for range 30 {
					k.pass(time.Second)
					require.Error(k, p.Status().Err, "for as long as it lasts")
				}
				blocked.Remove()
				k.finished()
				p.awaitHealthy()
			})
		})
	}
}

// kgo restarts a KIP-848 session without a backoff if it cannot connect to fetch the offsets. A busy
// loop would stop the bubble's clock, and this test would time out.
func TestConnectionRefusedWhileFetchingOffsetsIsNoBusyLoop(t *testing.T) {
	on(t, embeddedGroups, 1, func(k *kit) {
		k.produce(1)
		p := k.process()
		held := p.inject(kmsg.OffsetFetch, faultnet.DelayRequest, 1, 0)
		p.run(k.source(), k.mirror)
		require.NoError(k, held.WaitHits(k.Context(), 1))
		p.net.DownAll()
		p.requireReported()
		p.net.UpAll()
		k.finished()
		p.awaitHealthy()
	})
}

func TestUnsupportedAssignorEndsRun(t *testing.T) {
	on(t, []setup{kip848}, 1, func(k *kit) {
		p := k.process()
		rejected := p.inject(kmsg.ConsumerGroupHeartbeat, faultnet.Answer, faultnet.Forever, kerr.UnsupportedAssignor.Code)
		err := p.run(k.source(), k.mirror).wait()
		require.ErrorIs(k, err, kerr.UnsupportedAssignor)
		require.Positive(k, rejected.Hits())
		require.Equal(k, txnloop.Status{Err: err}, p.Status())
	})
}

func (k *kit) matching(pattern string) txnloop.Source {
	if k.share {
		return txnloop.ShareGroupMatching(k.group, regexp.MustCompile(pattern))
	}
	return k.consumerGroupOf([]string{pattern}, kgo.ConsumeRegex())
}

func TestPatternThatMatchesNothingIsReported(t *testing.T) {
	on(t, []setup{cooperative, kip848, withKIP1289}, 1, func(k *kit) {
		p := k.process().run(k.matching("^orders"), k.mirror)
		require.ErrorContains(k, p.requireReported().Err, "no topic matches")
		k.in = "orders"
		_, err := k.admin.CreateTopic(k.Context(), 1, 1, nil, k.in)
		require.NoError(k, err)
		k.produce(1)
		k.finished()
		k.pass(reportLimit)
		require.NoError(k, p.Status().Err)
	})
}

func TestPatternThatMatchesTheOutputIsReportedOnce(t *testing.T) {
	on(t, []setup{cooperative, withKIP1289}, 1, func(k *kit) {
		k.produce(3)
		p := k.process().run(k.matching("^(in|out)$"), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if recs[0].Topic == k.in {
				tx.Produce(ctx, &kgo.Record{Value: recs[0].Value}, nil)
			}
			return nil
		}, txnloop.MaxRecords(1), txnloop.ProducerOpts(kgo.DefaultProduceTopic(k.out)))
		k.finished()
		require.Len(k, p.failed("match topics"), 1)
		require.ErrorContains(k, p.failed("match topics")[0].Err, `"out"`)
	})
}

func TestHandlerTimeoutBeyondTheKIP848SessionIsAWarning(t *testing.T) {
	on(t, []setup{kip848, cooperative}, 1, func(k *kit) {
		for timeout, isTooLong := range map[time.Duration]bool{sessionTimeout - time.Second: false, 2 * time.Minute: true} {
			p := k.run(k.mirror, txnloop.HandlerTimeout(timeout))
			k.pass(reportLimit)
			require.NoError(k, p.stop())
			require.Equal(k, isTooLong && k.name == kip848.name, len(p.said("HandlerTimeout exceeds")) == 1, timeout)
		}
	})
}

// It is not parallel, because it replaces the default logger.
func TestWarningsGoToSlogWithoutALogger(t *testing.T) {
	var logged strings.Builder
	previous, output, flags := slog.Default(), log.Writer(), log.Flags()
	slog.SetDefault(slog.New(slog.NewTextHandler(&logged, &slog.HandlerOptions{Level: slog.LevelDebug})))
	defer func() {
		slog.SetDefault(previous)
		log.SetOutput(output)
		log.SetFlags(flags)
	}()
	synctest.Test(t, func(t *testing.T) {
		k := newKit(t, cooperative, 1)
		k.produce(2)
		p := k.process()
		p.nc = k.client()
		require.Error(k, p.run(k.source(), oneByOne(func(_ context.Context, _ *txnloop.Tx, recs []*kgo.Record) error {
			if number(recs[0]) == 0 {
				panic("out of range")
			}
			return nil
		}), txnloop.ProbeAhead(), txnloop.RetryFor(5*time.Second)).wait())
	})
	lines := slices.Collect(strings.Lines(logged.String()))
	require.Len(t, lines, 2, "repeated warnings are suppressed")
	require.Regexp(t, `level=WARN msg="txnloop: .*out of range.*stack=.*status_test.go`, lines[0])
	require.Regexp(t, `level=ERROR msg="txnloop: .*no DeadLetters`, lines[1])
}
