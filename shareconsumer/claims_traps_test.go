package shareconsumer_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func embeddedClaims(t *testing.T, test func(*claimKit)) {
	t.Helper()
	embedded(t, func(k *kit) { test(withClaimLog(k)) })
}

// process commits the next n records in one transaction.
func (k *claimKit) process(c *shareconsumer.Consumer, s *txnsession.Session, n int) error {
	k.Helper()
	recs := k.poll(c, n)
	require.NoError(k, s.Begin(k.Ctx()))
	k.stage(c, s, recs...)
	return s.Commit(k.Ctx())
}

// processAndLeave runs a member that processes two new records separately and writes a
// checkpoint.
func (k *claimKit) processAndLeave() {
	k.Helper()
	c, s := k.member("a")
	for range 2 {
		k.write("done")
		require.NoError(k, k.process(c, s, 1))
	}
	require.NoError(k, c.Close(k.Ctx()))
}

func (k *claimKit) logStart() int64 {
	starts, _ := kadm.NewClient(k.raw).ListStartOffsets(k.Ctx(), k.log)
	start, _ := starts.Lookup(k.log, 0)
	return start.Offset
}

func (k *claimKit) resetGroup() {
	k.Helper()
	var to kadm.Offsets
	to.Add(kadm.Offset{Topic: k.Topic})
	require.Eventually(k, func() bool {
		rs, err := kadm.NewClient(k.raw).AlterShareGroupOffsets(k.Ctx(), k.group, to)
		return err == nil && rs.Error() == nil
	}, 30*time.Second, 50*time.Millisecond)
}

func TestCommitSaysThatTheClaimLogWasDeleted(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		k.write("0", "1")
		c, s := k.member("a")
		recs := k.poll(c, 2)
		_, err := kadm.NewClient(k.raw).DeleteTopic(k.Ctx(), k.log)
		require.NoError(k, err)
		require.Eventually(k, func() bool {
			topics, err := kadm.NewClient(k.raw).ListTopics(k.Ctx(), k.log)
			return err == nil && !topics.Has(k.log)
		}, 30*time.Second, 20*time.Millisecond)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, recs...)
		require.ErrorIs(k, s.Commit(k.Ctx()), shareconsumer.ErrClaimLogLost)
		require.NoError(k, s.Abort(k.Ctx()))
		_, err = c.Poll(k.Ctx(), 1)
		require.ErrorIs(k, err, shareconsumer.ErrClaimLogLost)
	})
}

// Retention or an operator deletes claims that no checkpoint has.
func TestDeletedClaimsAreNoticed(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		k.processAndLeave()
		var all kadm.Offsets
		all.Add(kadm.Offset{Topic: k.log, At: -1})
		rs, err := kadm.NewClient(k.raw).DeleteRecords(k.Ctx(), all)
		require.NoError(k, err)
		require.NoError(k, rs.Error())
		k.write("next")
		c, _ := k.member("b")
		for range 2 {
			_, err = c.Poll(k.Ctx(), 1)
			require.ErrorIs(k, err, shareconsumer.ErrClaimLogLost)
		}
	})
}

// Another member trims the log past this member's read position. This member learns from the
// checkpoint that its record is committed.
func TestTrimmedLogRetainsCommittedClaims(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0")
		slow, sa := k.member("a")
		recs := k.poll(slow, 1)
		k.emb.LoseShareState(k.group)
		quick, sb := k.member("b")
		for began := time.Now(); k.logStart() < 3; k.write(make([]string, 50)...) {
			require.NoError(k, k.process(quick, sb, 1))
			require.Less(k, time.Since(began), time.Minute, "the log is not trimmed")
			time.Sleep(10 * time.Millisecond) // the bubble's clock, which the deletion waits for
		}
		require.NoError(k, sa.Begin(k.Ctx()))
		k.stage(slow, sa, recs...)
		require.ErrorIs(k, sa.Commit(k.Ctx()), shareconsumer.ErrDuplicate)
	})
}

// A group has no start offset until its first acknowledgement.
func TestCommitWithoutAcknowledgementIsNoReset(t *testing.T) {
	eachClaims(t, func(k *claimKit) {
		k.write("0")
		c, s := k.member("a")
		require.NoError(k, k.process(c, s, 1))
		next, _ := k.member("b")
		k.write("1")
		require.Equal(k, "1", string(k.poll(next, 1)[0].Value))
	})
}

// While a share coordinator moves, brokers return -1 or an error for the start offset.
func TestMissingStartOffsetIsNoReset(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.processAndLeave()
		missing := k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.DescribeShareGroupOffsets), Node: faultnet.Any, Times: 2, Action: faultnet.Rewrite,
			Edit: func(_ kmsg.Request, resp kmsg.Response) {
				resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0].Topics[0].Partitions[0].StartOffset = -1
			},
		})
		k.write("next")
		c, _ := k.member("b")
		k.poll(c, 1)
		require.Equal(k, 2, missing.Hits())
	})
}

func TestRejectedMemberContinuesAfterBumpGeneration(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.processAndLeave()
		k.resetGroup()
		c, s := k.member("b")
		_, err := c.Poll(k.Ctx(), 0)
		require.ErrorContains(k, err, "BumpGeneration")
		_, err = shareconsumer.BumpGeneration(k.Ctx(), k.nc, k.log, k.group)
		require.NoError(k, err)
		require.NoError(k, k.process(c, s, 2))
	})
}

// A claim of the old generation excludes no other, so the record could be committed twice.
func TestClaimFromBeforeBumpGenerationIsNotCommitted(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0")
		c, s := k.member("a")
		recs := k.poll(c, 1)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, recs...)
		_, err := shareconsumer.BumpGeneration(k.Ctx(), k.nc, k.log, k.group)
		require.NoError(k, err)
		require.ErrorContains(k, s.Commit(k.Ctx()), "BumpGeneration was called")
		require.NoError(k, s.Abort(k.Ctx()))
		require.NoError(k, k.process(c, s, 1))
	})
}

// No checkpoint says how far the group had come, so the reset cannot be told from acknowledgements
// that were lost.
func TestResetWithoutACheckpointIsLogged(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0")
		c, s := k.member("a")
		require.NoError(k, k.process(c, s, 1))
		rejected := k.inject(kmsg.Produce, faultnet.Answer, 1, kerr.InvalidRecord.Code)
		require.NoError(k, c.Close(k.Ctx()))
		require.Equal(k, 1, rejected.Hits())
		k.resetGroup()
		c, _ = k.member("b")
		b, err := c.Poll(k.Ctx(), 0)
		require.NoError(k, err)
		require.Len(k, b.Skipped, 1)
		require.Equal(k, 1, k.said.Count("WARN", "BumpGeneration"))
	})
}

// Without its offset, a claim cannot be compared with those before it.
func TestClaimWithoutAnOffsetIsNotCommitted(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0")
		c, s := k.member("a")
		edited := k.edit(kmsg.Produce, func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].BaseOffset = -1
		})
		require.True(k, txnsession.IsNotCommitted(k.process(c, s, 1)))
		require.Positive(k, edited.Hits())
	})
}

func TestCloseDoesNotWaitForCheckpointResponse(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0")
		c, s := k.member("a")
		require.NoError(k, k.process(c, s, 1))
		held := k.inject(kmsg.Produce, faultnet.Delay, 1, 0)
		ctx, cancel := context.WithCancel(k.Ctx())
		go func() { _ = c.Close(ctx) }()
		require.Eventually(k, func() bool { return held.Hits() == 1 }, 10*time.Second, time.Millisecond)
		cancel()
		require.Eventually(k, func() bool { return k.said.Count("unable to record") == 1 }, 10*time.Second, time.Millisecond)
	})
}

// A topic that the brokers make on demand would have their retention.
func TestMissingClaimLogIsNotAutoCreated(t *testing.T) {
	embedded(t, func(k *kit) {
		k.nc = k.Client(kgo.AllowAutoTopicCreation())
		k.makeProgress()
		c := k.consumer(shareconsumer.ClaimLog("claims"))
		_, err := c.Poll(k.Ctx(), 1)
		require.ErrorContains(k, err, "does not exist")
		require.NoError(k, shareconsumer.CreateClaimLog(k.Ctx(), k.nc, "claims", nil))
		_, err = shareconsumer.New(k.nc, k.group, shareconsumer.ClaimLog(""))
		require.ErrorContains(k, err, "empty")
	}, txntest.KfakeOpts(kfake.AllowAutoTopicCreation()))
}

// Unlike Kafka's, the brokers of kfake pass nothing on to the controller.
func TestClaimLogIsCreatedAtTheController(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var network kfake.VirtualNetwork
		k := testkit.Embedded.Start(t, 1, kfake.Ports(9092, 9093, 9094), kfake.ListenFn(network.Listen))
		k.Dial = network.DialContext
		k.NewNet()
		for i := range 5 {
			require.NoError(t, shareconsumer.CreateClaimLog(k.Within(10*time.Second), k.Client(), fmt.Sprint("claims-", i), nil))
		}
	})
}

// A member that is alone in the log knows what it has. It reads again once another one has claimed.
func TestLogIsReadOnlyIfOthersHaveWritten(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0", "1", "2", "3")
		c, s := k.member("a")
		require.NoError(k, k.process(c, s, 1))
		fetches := k.Requests(kmsg.Fetch)
		require.NoError(k, k.process(c, s, 1))
		require.NoError(k, k.process(c, s, 1))
		require.Equal(k, fetches, k.Requests(kmsg.Fetch))

		last := k.poll(c, 1)
		k.emb.LoseShareState(k.group)
		other, otherSession := k.member("b")
		require.NoError(k, k.process(other, otherSession, 1))
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, last...)
		require.ErrorIs(k, s.Commit(k.Ctx()), shareconsumer.ErrDuplicate)
	})
}
