package state_test

import (
	"encoding/base64"
	"encoding/binary"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

func TestValuesExpire(t *testing.T) {
	expiry := state.ExpireAfter(time.Minute)
	withTable(t, func(k *kit) {
		k.write(0, "old", "renewed")
		w := k.start(newTable(expiry)).commits(2)
		bubble.Pass(45 * time.Second)
		k.write(0, "renewed")
		w.commits(3)
		bubble.Pass(16 * time.Second)
		k.write(0, "old", "renewed")
		w.commits(5)
		require.Equal(k, []string{"old=1", "renewed=1", "renewed=2", "old=1", "renewed=3"}, k.outputs())

		bubble.Pass(50 * time.Second)
		k.write(0, "young")
		w.commits(6).await("the sweep", func() bool { return w.tableOf(0).Keys == 1 })
		w.stop()
		logged := k.read(changelog)
		k.deleteRecords(changelog, logged[len(logged)-1].Offset) // as retention would
		k.process(newTable(expiry), "young", "renewed")
		require.Equal(k, []string{"young=1", "young=2", "renewed=1"}, k.outputs()[5:])
		for _, r := range k.read(changelog) {
			require.NotNil(k, r.Value, "expiry needs no tombstones")
		}
	}, expiry)
}

func TestAnIdleLoopFreesExpiredValuesAndALongerLifetimeDoesNotReviveThem(t *testing.T) {
	expiry := state.ExpireAfter(time.Minute)
	withTable(t, func(k *kit) {
		k.write(0, "a")
		w := k.start(newTable(expiry)).commits(1)
		w.await("the sweep", func() bool { return w.tableOf(0) == txnloop.TableStatus{} })
		w.stop()
		k.process(newTable(state.ExpireAfter(time.Hour)), "a")
		require.Equal(k, []string{"a=1", "a=1"}, k.outputs())
	}, expiry)
}

func TestOnlyRetentionMayDeleteValuesThatHadNotExpiredAtTheLastCommit(t *testing.T) {
	expiry := state.ExpireAfter(time.Minute)
	withTable(t, func(k *kit) {
		k.hideConfigs()
		k.process(newTable(expiry), "a", "b")
		k.deleteRecords(changelog, 1)
		require.ErrorIs(k, k.start(newTable(expiry)).failure(), state.ErrMismatch)
		require.Contains(k, warningsIn(&k.log), "missing DESCRIBE_CONFIGS")
		bubble.Pass(time.Minute)
		k.process(newTable(expiry), "a")
		require.Equal(k, []string{"a=1", "b=1", "a=1"}, k.outputs())
	}, expiry)
}

func TestARestoreSkipsExpiredRecords(t *testing.T) {
	expiry := state.ExpireAfter(time.Minute)
	withTable(t, func(k *kit) {
		k.process(newTable(expiry), "old")
		bubble.Pass(90 * time.Second)
		k.process(newTable(expiry), "young")
		reads := k.countReadsFromStart(k.Net, 0)
		k.process(newTable(expiry), "young")
		require.Zero(k, reads.Load())
		require.Equal(k, "young=2", k.lastOutput())

		bubble.Pass(40 * time.Second)
		k.resetOffset(0, 3)
		k.process(newTable(expiry), "young", "old")
		require.Equal(k, []string{"young=3", "old=1"}, k.outputs()[3:])
	}, expiry)
}

func TestExpiryWithoutRetentionWarns(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(newTable(state.ExpireAfter(time.Hour)), "a")
		require.Contains(k, warningsIn(&k.log), "keeps expired values forever")
	})
}

func TestAClockThatWasAheadStopsTheLoopAndLosesNoValue(t *testing.T) {
	expiry := state.ExpireAfter(time.Minute)
	withTable(t, func(k *kit) {
		k.process(newTable(expiry), "a")
		last := k.read(changelog)[0]
		checkpoint, err := base64.RawURLEncoding.DecodeString(string(last.Headers[0].Value))
		require.NoError(k, err)
		binary.BigEndian.PutUint64(checkpoint[20:], uint64(time.Now().Add(time.Hour).UnixMilli())) // the horizon
		last.Headers[0].Value = base64.RawURLEncoding.AppendEncode(nil, checkpoint)
		require.NoError(k, k.writer.ProduceSync(k.Ctx(), &kgo.Record{Topic: changelog, Key: last.Key, Value: last.Value, Headers: last.Headers}).FirstErr())
		k.resetOffset(0, 1)

		require.ErrorContains(k, k.start(newTable(expiry)).failure(), "clock was ahead")
		k.process(newTable(expiry, state.AcceptOffsets()), "a")
		k.process(newTable(expiry), "a")
		require.Equal(k, []string{"a=1", "a=2", "a=3"}, k.outputs())
	}, expiry)
}

// The first commits after the outage must not free the value, which a later record of the backlog needs.
func TestAValueOutlivesTheInputThatWasWrittenBeforeItExpired(t *testing.T) {
	expiry := state.ExpireAfter(time.Minute)
	withTable(t, func(k *kit) {
		k.process(newTable(expiry), "a", "b")
		for _, key := range []string{"c", "d", "e", "f", "g", "h", "a"} {
			k.write(0, key)
		}
		bubble.Pass(70 * time.Second)
		k.write(0, "b")
		bubble.Pass(10 * time.Minute)
		k.start(newTable(expiry), txnloop.MaxRecords(1), txnloop.CommitEvery(0), txnloop.MaxBufferedBytes(1)).commits(8).stop()
		require.Equal(k, []string{"c=1", "d=1", "e=1", "f=1", "g=1", "h=1", "a=2", "b=1"}, k.outputs()[2:])
	}, expiry)
}

func TestOldTimestampsDoNotKeepValuesInMemory(t *testing.T) {
	expiry := state.ExpireAfter(time.Minute)
	withTable(t, func(k *kit) {
		w := k.start(newTable(expiry))
		for i := range int64(10) {
			old := &kgo.Record{Topic: k.Topic, Key: []byte{'a' + byte(i)}, Timestamp: time.Now().Add(-24 * time.Hour)}
			require.NoError(k, k.writer.ProduceSync(k.Ctx(), old).FirstErr())
			w.commits(i + 1)
			bubble.Pass(30 * time.Second)
		}
		require.LessOrEqual(k, w.tableOf(0).Keys, 3)
	}, expiry)
}

func TestInputThatNeedsAValueWhichRetentionHasDeletedStopsTheLoop(t *testing.T) {
	expiry := state.ExpireAfter(time.Minute)
	withTable(t, func(k *kit) {
		k.hideConfigs()
		k.process(newTable(expiry), "a", "b")
		k.write(0, "a")
		bubble.Pass(10 * time.Minute)
		k.deleteRecords(changelog, 1)
		err := k.start(newTable(expiry)).failure()
		require.ErrorIs(k, err, state.ErrMismatch)
		require.ErrorContains(k, err, "offset 2 of the input may have been written before they expired")

		k.start(newTable(expiry, state.AcceptOffsets())).commits(1).stop()
		require.Equal(k, "a=1", k.lastOutput())
	}, expiry)
}

func TestOldTimestampFindsNoValueThatHadExpiredWhenItWasWritten(t *testing.T) {
	expiry := state.ExpireAfter(8 * time.Second)
	withTable(t, func(k *kit) {
		w := k.start(newTable(expiry))
		for i := range int64(2) {
			old := &kgo.Record{Topic: k.Topic, Key: []byte("a"), Timestamp: time.Now().Add(-time.Hour)}
			require.NoError(k, k.writer.ProduceSync(k.Ctx(), old).FirstErr())
			w.commits(i + 1)
			bubble.Pass(10 * time.Second)
		}
		require.Equal(k, []string{"a=1", "a=1"}, k.outputs())
	}, expiry)
}
