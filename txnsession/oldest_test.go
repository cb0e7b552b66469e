package txnsession_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// onOldKafka runs a test with the requests of old releases. It is either the cluster that has no
// others, or the client that may not use them. There is no DescribeTransactions.
func onOldKafka(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	for name, versions := range map[string]*kversion.Versions{
		"0.11": kversion.V0_11_0(), "1.1": kversion.V1_1_0(), "2.4": kversion.V2_4_0(), "2.8": kversion.V2_8_0(),
	} {
		t.Run("cluster "+name, func(t *testing.T) {
			t.Parallel()
			onKfake(t, test, kfake.MaxVersions(versions))
		})
		t.Run("client "+name, func(t *testing.T) {
			t.Parallel()
			onTV2(t, func(t *testing.T, k *kit) {
				k.nc = k.client(kgo.MaxVersions(versions))
				test(t, k)
			})
		})
	}
}

func TestTransactionsOnOldKafka(t *testing.T) {
	onOldKafka(t, func(t *testing.T, k *kit) {
		visible := func(want ...string) {
			t.Helper()
			require.Equal(t, want, testkit.Values(k.Visible()))
		}
		s, w := k.open("id", "a")
		require.NoError(t, k.sendOffsets(k.Ctx(), s))
		require.NoError(t, s.Commit(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, w.write(0, "aborted"))
		require.NoError(t, s.Abort(k.Ctx()))
		lost := k.inject(kmsg.EndTxn, faultnet.CutAfter, 1, 0)
		k.commitNext(s, "b")
		require.Equal(t, 1, lost.Hits())
		k.commitNext(s, "c") // the epoch is bumped first, in whatever way the cluster supports
		visible("a", "b", "c")

		require.NoError(t, s.Begin(k.Ctx()))
		require.NoError(t, w.write(0, "fenced"))
		k.takeOver("id")
		err := s.Commit(k.Ctx())
		require.True(t, txnsession.IsNotCommitted(err) && txnsession.IsFatal(err), "%v", err)
		require.False(t, txnsession.IsFenced(err), "a timeout looks the same: %v", err)
		visible("a", "b", "c")
	})
}

// Without DescribeTransactions a prepared transaction has no start time to be known by. Its own
// session commits it all the same, another one only where the risk is accepted.
func TestPrepareOnOldKafka(t *testing.T) {
	onOldKafka(t, func(t *testing.T, k *kit) {
		s, _ := k.prepared("id", "a")
		require.NoError(t, s.Commit(k.Ctx()))
		prepareNext := func(value string) txnsession.PreparedTxn {
			require.NoError(t, s.Begin(k.Ctx()))
			require.NoError(t, k.writer(s).write(0, value))
			p, err := s.Prepare(k.Ctx())
			require.NoError(t, err)
			require.Zero(t, p.StartMillis)
			return p
		}
		prepareNext("aborted")
		require.NoError(t, s.Abort(k.Ctx()))

		p := prepareNext("b")
		err := k.resume(p).Commit(k.Ctx())
		require.ErrorIs(t, err, txnsession.ErrTransactionVersion)
		require.True(t, txnsession.NeverSent(err), "%v", err)
		require.Equal(t, []string{"a"}, testkit.Values(k.Visible()))
		require.NoError(t, k.resume(p, txnsession.AllowResumeOldRules()).Commit(k.Ctx()))
		require.NoError(t, s.Commit(k.Ctx()), "it was committed elsewhere")

		prepareNext("open")
		require.NoError(t, k.resume(p, txnsession.AllowResumeOldRules()).Commit(k.Ctx()), "as a recovery does: the next one has another epoch")
		require.Equal(t, []string{"a", "b"}, testkit.Values(k.Visible()))
	})
}

// on28 runs a test on an embedded cluster, with a client that has only the requests of Kafka 2.8.
func on28(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	t.Run("client 2.8", func(t *testing.T) {
		onTV0(t, func(t *testing.T, k *kit) {
			k.nc, k.before30 = k.client(kgo.MaxVersions(kversion.V2_8_0())), true
			test(t, k)
		})
	})
}

// eachAnd28 is each and on28, for a test whose sessions act differently before Kafka 3.0.
func eachAnd28(t *testing.T, test func(*testing.T, *kit)) {
	t.Helper()
	each(t, test)
	on28(t, test)
}

// isOwnerUnknown reports whether err is that of a session that cannot tell a timeout from a takeover.
func isOwnerUnknown(err error) bool {
	return txnsession.IsFatal(err) && errors.Is(err, kerr.ProducerFenced) && !txnsession.IsFenced(err)
}

// reportsTakeover reports whether err is the documented error after a takeover on this cluster.
func (k *kit) reportsTakeover(err error) bool {
	if k.before30 {
		return isOwnerUnknown(err)
	}
	return txnsession.IsFenced(err)
}

// afterTimeout checks err, the result of the call with which s recovers from a timeout, and returns the session that
// continues. Before Kafka 3.0 that must be a new one.
func (k *kit) afterTimeout(t *testing.T, s *txnsession.Session, err error) *txnsession.Session {
	t.Helper()
	if !k.before30 {
		require.NoError(t, err)
		return s
	}
	require.True(t, isOwnerUnknown(err) && txnsession.IsNotCommitted(err), "%v", err)
	return k.ready(s.TransactionalID())
}

// The first renewal has bumped the epoch, so the abort before the second is rejected.
func TestLostRenewalIsRepeatedOnOldKafka(t *testing.T) {
	on28(t, func(t *testing.T, k *kit) {
		s := k.ready("id")
		cut := k.inject(kmsg.InitProducerID, faultnet.CutAfter, forever, 0)
		require.Error(t, s.Initialize(k.until(cut, 2)))
		cut.Remove()
		require.NoError(t, s.Initialize(k.Ctx()))
		k.commitNext(s, "a")
	})
}

// The abort for an expired ID is rejected too, but the renewal can revive that ID.
func TestUnknownIDIsRenewedOnOldKafka(t *testing.T) {
	on28(t, func(t *testing.T, k *kit) {
		s := k.ready("id")
		rejected := k.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.InvalidProducerIDMapping.Code)
		require.NoError(t, s.Initialize(k.Ctx()))
		require.Equal(t, 1, rejected.Hits())
		k.commitNext(s, "a")
	})
}
