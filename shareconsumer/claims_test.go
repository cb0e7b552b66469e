package shareconsumer_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// claimKit is a kit with a claim log.
type claimKit struct {
	*kit

	log  string
	said *testkit.Log // by the members
}

// eachClaims runs a test with a claim log on every kind of cluster. Locks last 15 s, the least that
// a stock broker allows.
func eachClaims(t *testing.T, test func(*claimKit)) {
	t.Helper()
	each(t, func(k *kit) { test(withClaimLog(k)) })
}

func withClaimLog(k *kit) *claimKit {
	k.Helper()
	ck := &claimKit{kit: k, log: "claims-" + k.group, said: &testkit.Log{Verbosity: kgo.LogLevelInfo}}
	k.Topic = k.newTopic() // all members read from its one partition
	require.NoError(k, shareconsumer.CreateClaimLog(k.Ctx(), k.nc, ck.log, nil))
	return ck
}

// member returns a consumer and a session of a process of its own.
func (k *claimKit) member(id string, opts ...shareconsumer.Opt) (*shareconsumer.Consumer, *txnsession.Session) {
	k.Helper()
	nc := k.Client(kgo.WithLogger(k.said))
	c, err := shareconsumer.New(nc, k.group, append([]shareconsumer.Opt{shareconsumer.Topics(k.Topic), shareconsumer.ClaimLog(k.log)}, opts...)...)
	require.NoError(k, err)
	k.Cleanup(func() { _ = c.Close(context.Background()) })
	s := k.Session(nc, id+"-"+k.group)
	require.NoError(k, s.Initialize(k.Ctx()))
	return c, s
}

// A transaction commits the records that it has acknowledged, and they are acknowledged for the
// group after that.
func TestClaimLogCommits(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		k.write("0", "1", "2", "3", "4", "5", "6", "7", "8")
		c, s := k.member("a")
		for range 3 {
			recs := k.poll(c, 3)
			require.NoError(k, s.Begin(k.Ctx()))
			k.stage(c, s, recs...)
			require.NoError(k, s.Commit(k.Ctx()))
		}
		k.flush(c)
		k.write("next")
		next, _ := k.member("b")
		require.Equal(k, "next", string(k.poll(next, 1)[0].Value))
	})
}

// A member dies between its commit and the acknowledgement. The next one gets the records again,
// and does not process them.
func TestCommittedRecordsAreSkipped(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		k.write("0", "1", "2", "3", "4", "5")
		c, s := k.member("a")
		recs := k.poll(c, 6)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, recs[:4]...)
		require.NoError(k, s.Commit(k.Ctx()))
		s.Client().Close()

		next, _ := k.member("b")
		var skipped int64
		got := make(map[string]int)
		for len(got) < 2 || skipped < 4 {
			b, err := next.Poll(k.Ctx(), 0)
			require.NoError(k, err)
			for _, r := range b.Skipped {
				skipped += r.Last - r.First + 1
			}
			for v, n := range values(b.Records) {
				got[v] += n
			}
		}
		require.Equal(k, values(recs[4:]), got)
		require.Equal(k, int64(4), skipped)
	})
}

// A member is too slow: another one has processed its records in the meantime.
func TestSlowMemberIsADuplicate(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		k.config("share.record.lock.duration.ms", "15000")
		k.write("0", "1")
		slow, sa := k.member("a")
		recs := k.poll(slow, 2)
		require.NoError(k, sa.Begin(k.Ctx()))
		k.over(recs[0])
		quick, sb := k.member("b")
		again := k.poll(quick, 2)
		require.NoError(k, sb.Begin(k.Ctx()))
		k.stage(quick, sb, again...)
		require.NoError(k, sb.Commit(k.Ctx()))

		k.stage(slow, sa, recs...)
		err := sa.Commit(k.Ctx())
		require.ErrorIs(k, err, shareconsumer.ErrDuplicate)
		require.True(k, txnsession.IsAbortable(err) && txnsession.IsNotCommitted(err), err)
		require.NoError(k, sa.Abort(k.Ctx()))
		require.NoError(k, sa.Begin(k.Ctx()), "the session continues")
	})
}

// The commit of a member is under way when another one wants to commit the same records. That
// one waits until the first has ended.
func TestClaimWaitsForAnEarlierOne(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		k.config("share.record.lock.duration.ms", "15000")
		k.write("0", "1")
		first, sa := k.member("a")
		recs := k.poll(first, 2)
		k.over(recs[0])
		second, sb := k.member("b")
		again := k.poll(second, 2)
		require.NoError(k, sa.Begin(k.Ctx()))
		k.stage(first, sa, recs...)
		claimed, rejected := make(chan struct{}), make(chan struct{})
		last := acknowledger(func(context.Context) error {
			close(claimed)
			<-rejected
			return errors.New("rejected")
		})
		_, err := sa.Enlist(&last, txnsession.PhaseVerify)
		require.NoError(k, err)
		committed := make(chan error, 1)
		go func() { committed <- sa.Commit(k.Ctx()) }()
		<-claimed

		require.NoError(k, sb.Begin(k.Ctx()))
		k.stage(second, sb, again...)
		// An attempt may expire before its claim is written and validated.
		for ctx, waiting := k.Ctx(), false; !waiting; {
			err = sb.Commit(k.Within(300 * time.Millisecond))
			require.ErrorIs(k, err, context.DeadlineExceeded)
			require.True(k, txnsession.NeverSent(err), err)
			require.NoError(k, ctx.Err(), "Commit never waited for the open claim: %v", err)
			waiting = strings.Contains(err.Error(), "still open")
		}
		close(rejected)
		require.ErrorContains(k, <-committed, "rejected")
		require.NoError(k, sa.Abort(k.Ctx()))
		require.NoError(k, sb.Commit(k.Ctx()))
	})
}

// The group's offsets are set back, or the group is deleted. Without a new generation, all records
// would be skipped.
func TestPollNoticesAReset(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		if k.old() {
			k.Skip("it does not tell the lag, and its start offset lags behind by one acknowledgement")
		}
		k.write("0", "1", "2")
		process := func() {
			c, s := k.member("a")
			recs := k.poll(c, 3)
			require.NoError(k, s.Begin(k.Ctx()))
			k.stage(c, s, recs...)
			require.NoError(k, s.Commit(k.Ctx()))
			require.NoError(k, c.Close(k.Ctx()))
		}
		process()
		adm := kadm.NewClient(k.raw)
		for generation, undo := range []func(){k.resetGroup, func() {
			require.Eventually(k, func() bool {
				rs, err := adm.DeleteGroups(k.Ctx(), k.group)
				return err == nil && rs.Error() == nil
			}, 30*time.Second, 50*time.Millisecond)
		}} {
			undo()
			c, _ := k.member("b")
			_, err := c.Poll(k.Ctx(), 0)
			require.ErrorIs(k, err, shareconsumer.ErrClaimLogConfig)
			require.ErrorContains(k, err, "BumpGeneration")
			got, err := shareconsumer.BumpGeneration(k.Ctx(), k.nc, k.log, k.group)
			require.NoError(k, err)
			require.Equal(k, int64(generation+1), got)
			require.NoError(k, c.Close(k.Ctx()))
			process()
		}
	})
}

// With ManualFlushing and a full buffer, the claim is written all the same.
func TestClaimDoesNotWaitForBufferSpace(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		k.write("0", "1", "2")
		c, s := k.member("a")
		p, err := producer.New(s, kgo.ManualFlushing(), kgo.MaxBufferedRecords(1), kgo.DefaultProduceTopic(k.newTopic()))
		require.NoError(k, err)
		recs := k.poll(c, 3)
		require.NoError(k, s.Begin(k.Ctx()))
		p.Produce(k.Ctx(), kgo.StringRecord("output"), nil)
		k.stage(c, s, recs...)
		_, err = s.Prepare(k.Ctx())
		require.NoError(k, err)
		require.NoError(k, s.Commit(k.Ctx()))
		require.NoError(k, p.Close(k.Ctx()))
	})
}
