package shareconsumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// commitNext polls a record, and commits it or else aborts.
func (k *claimKit) commitNext(c *shareconsumer.Consumer, s *txnsession.Session) error {
	k.Helper()
	recs := k.poll(c, 1)
	require.NoError(k, s.Begin(k.Ctx()))
	k.stage(c, s, recs...)
	err := s.Commit(k.Ctx())
	if err != nil {
		require.NoError(k, s.Abort(k.Ctx()))
	}
	return err
}

func TestErrIsNilDuringAnOutageAndReportsAClose(t *testing.T) {
	on(t, testkit.Embedded, func(base *kit) {
		k := withClaimLog(base)
		c, s := k.member("id")
		require.NoError(k, c.Err())
		outage := k.inject(kmsg.Key(faultnet.Any), faultnet.CutBefore, faultnet.Forever, 0)
		_, err := c.Poll(k.Within(3*time.Minute), 1)
		require.Error(k, err)
		require.NoError(k, c.Err())
		outage.Remove()
		k.write("a")
		require.NoError(k, k.commitNext(c, s))
		require.NoError(k, c.Err())

		require.NoError(k, c.Close(k.Ctx()))
		require.ErrorIs(k, c.Err(), shareconsumer.ErrClosed)
		orphan := k.consumer()
		k.nc.Close()
		require.ErrorIs(k, orphan.Err(), kgo.ErrClientClosed)
		require.Error(k, new(shareconsumer.Consumer).Err())
	})
}

func TestErrReportsAMissingClaimLogUntilItIsCreated(t *testing.T) {
	each(t, func(k *kit) {
		k.makeProgress()
		log := "claims-" + k.group
		c := k.consumer(shareconsumer.ClaimLog(log))
		_, err := c.Poll(k.Ctx(), 1)
		require.ErrorIs(k, err, shareconsumer.ErrClaimLogConfig)
		require.ErrorIs(k, c.Err(), shareconsumer.ErrClaimLogConfig)

		require.NoError(k, shareconsumer.CreateClaimLog(k.Ctx(), k.nc, log, nil))
		k.write("a")
		k.poll(c, 1)[0].Ack(kgo.AckAccept)
		require.NoError(k, c.Err())
	})
}

// The abort makes the consumer read the log, which succeeds.
func TestErrReportsAForbiddenClaimUntilOneIsWritten(t *testing.T) {
	on(t, testkit.Embedded, func(base *kit) {
		k := withClaimLog(base)
		c, s := k.member("id")
		k.write("a")
		shareconsumer.Batch{Records: k.poll(c, 1)}.Rewind() // the first Poll writes the baseline
		k.inject(kmsg.Produce, faultnet.Answer, 1, kerr.TopicAuthorizationFailed.Code)
		require.ErrorIs(k, k.commitNext(c, s), shareconsumer.ErrClaimLogConfig)
		bubble.Pass(time.Second)
		require.ErrorIs(k, c.Err(), shareconsumer.ErrClaimLogConfig)

		k.inject(kmsg.Produce, faultnet.Answer, 1, kerr.UnknownServerError.Code)
		require.Error(k, k.commitNext(c, s))
		require.ErrorIs(k, c.Err(), shareconsumer.ErrClaimLogConfig, "another failure is no success")
		require.NoError(k, k.commitNext(c, s))
		require.NoError(k, c.Err())
	})
}

func TestErrReportsADeletedClaimLog(t *testing.T) {
	on(t, testkit.Embedded, func(base *kit) {
		k := withClaimLog(base)
		c, s := k.member("id")
		k.write("a", "b")
		require.NoError(k, k.commitNext(c, s))
		_, err := kadm.NewClient(k.raw).DeleteTopic(k.Ctx(), k.log)
		require.NoError(k, err)
		require.ErrorIs(k, k.commitNext(c, s), shareconsumer.ErrClaimLogLost)
		require.ErrorIs(k, c.Err(), shareconsumer.ErrClaimLogLost)
	})
}

// A worker that exited would bring its records closer to the delivery limit.
func TestErrIsNilAfterATransactionWithoutAClaimLog(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		c, s, recs := k.begun(1)
		require.ErrorContains(k, c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...), "the option ClaimLog")
		require.NoError(k, s.Abort(k.Ctx()))
		shareconsumer.Batch{Records: recs}.Rewind()
		k.poll(c, 1)
		require.NoError(k, c.Err())
	})
}
