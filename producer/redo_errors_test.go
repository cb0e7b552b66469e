package producer_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// withCluster is inBubble for a test that changes the cluster.
func withCluster(t *testing.T, test func(*kit, *txntest.Cluster), opts ...txntest.Opt) {
	t.Helper()
	bubble.WithKit(t, func(base *testkit.Kit, cluster *txntest.Cluster) {
		k := &kit{Kit: base}
		k.nc, k.raw = k.client(), k.Kgo()
		test(k, cluster)
	}, append(opts, txntest.SeedTopics(parts, "t"))...)
}

// redoFails returns the error of a Redo, after it has checked that a caller who ignores the error commits nothing.
func (k *kit) redoFails(saved txnsession.PreparedTxn) error {
	k.Helper()
	s := k.session()
	require.NoError(k, s.Begin(k.Ctx()))
	err := producer.Redo(k.Ctx(), s, saved)
	require.True(k, txnsession.IsAbortable(err), "%v", err)
	require.True(k, txnsession.IsNotCommitted(s.Commit(k.Ctx())))
	require.NoError(k, s.Abort(k.Ctx()))
	return err
}

func (k *kit) requireGone(saved txnsession.PreparedTxn, partition int32, cause string) {
	k.Helper()
	var gone *producer.RecordsGoneError
	require.ErrorAs(k, k.redoFails(saved), &gone)
	require.Equal(k, producer.RecordsGoneError{Topic: k.Topic, Partition: partition, Cause: cause}, *gone)
}

func TestRedoRejectsACommittedTransaction(t *testing.T) {
	each(t, func(t *testing.T, k *kit) {
		s, p := k.start()
		k.prepare(p, k.rec(0, "the same producer's, and aborted"))
		require.NoError(t, s.Abort(k.Ctx()))
		saved := k.prepare(p, k.rec(0, "a"))
		require.NoError(t, s.Commit(k.Ctx()))
		k.prepare(p, k.rec(0, "aborted too"))
		require.NoError(t, s.Abort(k.Ctx()))

		err := k.redoFails(saved)
		require.ErrorIs(t, err, producer.ErrNotAborted)
		require.ErrorContains(t, err, "shows its records as committed")
		require.Equal(t, []string{"a"}, k.committed()[0])
	})
}

func TestRedoRejectsACommittedTransactionBehindAnOpenOne(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		_, older := k.start()
		k.prepare(older, k.rec(0, "older"))
		_, p := k.start()
		saved := k.prepare(p, k.rec(0, "a"))
		require.NoError(t, k.commitSaved(saved))
		require.ErrorContains(t, k.redoFails(saved), "shows its records as committed")
	})
}

func TestRedoLeavesAnOpenTransactionAlone(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		_, p := k.start()
		saved := k.prepare(p, k.rec(0, "a"))
		require.ErrorIs(t, k.redoFails(saved), producer.ErrNotAborted)
		require.NoError(t, k.commitSaved(saved))
		require.Equal(t, []string{"a"}, k.committed()[0])
	})
}

func TestRedoWaitsForALateMarker(t *testing.T) {
	withCluster(t, func(k *kit, _ *txntest.Cluster) {
		s, p := k.start()
		saved := k.prepare(p, k.rec(0, "a"))
		time.AfterFunc(2*time.Second, func() { _ = s.Abort(k.Ctx()) })
		require.NoError(k, k.commitSaved(k.redo(k.session(), saved)))
		require.Equal(k, []string{"a"}, k.committed()[0])
	})
}

// The coordinator and the witness's partition report an abort, but partition 1 has lost that marker.
func TestRedoCopiesNothingIfALostMarkerMayExposeRecords(t *testing.T) {
	withCluster(t, func(k *kit, cluster *txntest.Cluster) {
		k.nc = k.client(netclient.RepairLostMarkers(false))
		s, p := k.start()
		require.NoError(k, s.Begin(k.Ctx()))
		require.NoError(k, p.ProduceSync(k.Ctx(), k.rec(0, "a")).FirstErr())
		require.NoError(k, p.ProduceSync(k.Ctx(), k.rec(1, "b")).FirstErr())
		saved := k.save(s)
		restore, err := cluster.TakeOffline(k.Topic, 1)
		require.NoError(k, err)
		require.NoError(k, s.Abort(k.Ctx()))
		restore()
		require.True(k, txnsession.IsNotCommitted(k.commitSaved(saved)))
		require.ErrorContains(k, k.redoFails(saved), "late or lost")

		k.write(p, k.rec(1, "next")) // its marker commits b
		require.ErrorIs(k, k.redoFails(saved), producer.ErrNotAborted)
		require.Equal(k, [][]string{nil, {"b", "next"}, nil, nil}, k.committed())
	})
}

func TestRedoNamesRetention(t *testing.T) {
	each(t, func(t *testing.T, k *kit) {
		saved := k.aborted(k.rec(0, "a"), k.rec(1, "b"), k.rec(1, "c"))
		k.AwaitMarkers()
		var below kadm.Offsets
		below.AddOffset(k.Topic, 1, 1, -1)
		deleted, err := kadm.NewClient(k.raw).DeleteRecords(k.Ctx(), below)
		require.NoError(t, errors.Join(err, deleted.Error()))
		k.requireGone(saved, 1, "retention")
		require.Empty(t, k.Committed())
	})
}

func TestRedoNamesCompaction(t *testing.T) {
	const cleaning = 30 * time.Second
	for name, beforeRedo := range map[string]func(*txntest.Cluster){
		"before the proof": func(*txntest.Cluster) { bubble.Pass(cleaning) },
		"between the proof and the copy": func(cluster *txntest.Cluster) {
			stall := cluster.Inject(txntest.Fault{
				Key: int16(kmsg.Fetch), Node: txntest.AnyNode, Skip: 1, Times: -1, Action: txntest.Answer, Code: kerr.NotLeaderForPartition.Code,
			})
			time.AfterFunc(cleaning+time.Second, stall.Remove)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(k *kit, cluster *txntest.Cluster) {
				k.Topic = "compacted"
				testkit.CreateTopic(k, k.raw, k.Topic, 1, 1, map[string]*string{"cleanup.policy": new("compact")})
				keyed := func(key string) *kgo.Record { return &kgo.Record{Topic: k.Topic, Key: []byte(key), Value: []byte("v")} }
				saved := k.aborted(keyed("a"), keyed("b"))
				_, other := k.start()
				k.write(other, keyed("other"))
				beforeRedo(cluster)
				k.requireGone(saved, 0, "compaction")
			}, txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"log.cleaner.backoff.ms": fmt.Sprint(cleaning.Milliseconds())})))
		})
	}
}

func TestRedoNamesARecreatedTopic(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		saved := k.aborted(k.rec(0, "a"))
		k.recreate()
		k.requireGone(saved, 0, "recreation")
	})
}

func TestRedoIsNotMisledByItsCacheOfAnEarlierTopic(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		committer, p := k.start()
		k.write(p, k.rec(0, "in the earlier topic"))
		k.recreate()
		k.nc = k.client()
		require.NoError(t, k.commitSaved(k.redo(committer, k.aborted(k.rec(0, "a")))))
		require.Equal(t, []string{"a"}, k.committed()[0])
	})
}

func TestRedoNamesAMissingReadACL(t *testing.T) {
	withCluster(t, func(k *kit, cluster *txntest.Cluster) {
		saved := k.aborted(k.rec(0, "a"))
		denial := cluster.Inject(txntest.Fault{
			Key: int16(kmsg.Fetch), Node: txntest.AnyNode, Times: -1, Action: txntest.Answer, Code: kerr.TopicAuthorizationFailed.Code,
		})
		err := k.redoFails(saved)
		require.ErrorIs(k, err, kerr.TopicAuthorizationFailed)
		require.ErrorContains(k, err, "READ")
		require.Positive(k, denial.Hits())
	})
}

func TestRedoRejectsATransactionThatIsMoreThanItsRecords(t *testing.T) {
	for name, add := range map[string]func(*kit, *txnsession.Session) error{
		"offsets": func(k *kit, s *txnsession.Session) error {
			offsets := map[string]map[int32]kgo.EpochOffset{k.Topic: {3: {Epoch: -1, Offset: 1}}}
			return s.SendOffsets(k.Ctx(), offsets, txnsession.GroupMetadata{Group: "g", Generation: -1})
		},
		"partitions of another writer": func(k *kit, s *txnsession.Session) error {
			return s.AddPartitions(k.Ctx(), map[string][]int32{k.Topic: {1}})
		},
		"a participant's partition": func(k *kit, s *txnsession.Session) error {
			txn, err := s.Enlist(new(idleParticipant), txnsession.PhaseSend)
			if err == nil {
				_, err = txn.Own(k.Ctx(), k.Topic, [16]byte{}, 1)
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, k *kit) {
				s, p := k.start()
				require.NoError(t, s.Begin(k.Ctx()))
				p.Produce(k.Ctx(), k.rec(0, "a"), nil)
				require.NoError(t, add(k, s))
				saved := k.save(s)
				require.True(t, strings.HasPrefix(saved.String(), "ktxn1:"), saved)
				k.takeOver(saved)
				err := k.commitSaved(saved)
				require.True(t, txnsession.IsNotCommitted(err))
				require.NotContains(t, err.Error(), "producer.Redo")
				require.ErrorIs(t, k.redoFails(saved), producer.ErrNotRedoable)
			})
		})
	}
}

type idleParticipant struct{ _ int }

func (*idleParticipant) Flush(context.Context) error   { return nil }
func (*idleParticipant) Discard(context.Context) error { return nil }
func (*idleParticipant) Settle(txnsession.Verdict)     {}

func TestRedoRejectsMisuse(t *testing.T) {
	inBubble(t, func(t *testing.T, k *kit) {
		saved := k.aborted(k.rec(0, "a"))
		require.ErrorContains(t, producer.Redo(k.Ctx(), nil, saved), "the session is nil")
		require.ErrorIs(t, producer.Redo(k.Ctx(), k.session(), saved), txnsession.ErrState)
		require.ErrorIs(t, k.redoFails(txnsession.PreparedTxn{}), producer.ErrNotRedoable)
		saved.Spans = saved.Spans[1:]
		require.ErrorIs(t, k.redoFails(saved), producer.ErrNotRedoable)
	})
}

func TestEndingATransactionDuringRedoCommitsNoPartOfTheCopy(t *testing.T) {
	withCluster(t, func(k *kit, cluster *txntest.Cluster) {
		saved := k.aborted(k.rec(0, "a"), k.rec(1, "b"))
		s, p := k.start()
		const proofs = 2
		slow := cluster.Inject(txntest.Fault{Key: int16(kmsg.Fetch), Node: txntest.AnyNode, Skip: proofs + 1, Action: txntest.Delay, Delay: 5 * time.Second})
		require.NoError(k, s.Begin(k.Ctx()))
		result := make(chan error)
		go func() { result <- producer.Redo(k.Ctx(), s, saved) }()
		bubble.Pass(time.Second)
		require.Equal(k, 1, slow.Hits())

		require.ErrorContains(k, s.Commit(k.Ctx()), "Redo has not returned")
		require.NoError(k, s.Abort(k.Ctx()))
		require.NoError(k, s.Begin(k.Ctx()))
		require.ErrorIs(k, <-result, txnsession.ErrState)
		p.Produce(k.Ctx(), k.rec(0, "next"), nil)
		require.NoError(k, s.Commit(k.Ctx()))
		require.Equal(k, []string{"next"}, testkit.Values(k.Committed()))
	})
}

func TestRedoHonorsItsContextWhileAPartitionIsOffline(t *testing.T) {
	withCluster(t, func(k *kit, cluster *txntest.Cluster) {
		saved := k.aborted(k.rec(0, "a"))
		k.AwaitMarkers()
		restore, err := cluster.TakeOffline(k.Topic, 0)
		require.NoError(k, err)
		s := k.session()
		require.NoError(k, s.Begin(k.Ctx()))
		require.ErrorIs(k, producer.Redo(k.Within(time.Second), s, saved), context.DeadlineExceeded)
		require.NoError(k, s.Abort(k.Ctx()))
		restore()
		require.NoError(k, k.commitSaved(k.redo(s, saved)))
	})
}
