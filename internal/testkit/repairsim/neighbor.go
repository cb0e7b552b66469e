package repairsim

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// neighbor is a kgo client: another application, or an earlier owner of one of the application's IDs.
type neighbor struct {
	id    string
	slot  int32
	cl    *kgo.Client
	txn   *txn
	began time.Time
}

func (w *world) newNeighbor(id string, slot int32) *neighbor {
	opts := []kgo.Opt{kgo.TransactionalID(id), kgo.TransactionTimeout(longTimeout)}
	older := w.oneIn(2)
	if older { // from before TV2, so its EndTxn does not bump the epoch
		opts = append(opts, kgo.MaxVersions(kversion.V3_7_0()))
	}
	w.logf("kgo starts as %s; older: %v", id, older)
	return &neighbor{id: id, slot: slot, cl: w.kgo(opts...)}
}

func (w *world) openAs(n *neighbor) {
	n.txn, n.began = w.newTxn(n.id), time.Now()
	records := w.newRecords(n.txn)
	if w.oneIn(2) {
		for partition := range int32(shortPartition) {
			records = append(records, w.newRecord(n.txn, records[0].Topic, partition))
		}
	}
	require.NoError(w, n.cl.BeginTransaction())
	require.NoError(w, n.cl.ProduceSync(w.ctx(), records...).FirstErr())
	if w.offsets && !w.oneIn(3) {
		w.sendAs(n, place{w.pickGroup(), n.slot})
	}
	w.logf("kgo as %s writes %s %v", n.id, describe(records), n.txn.offsets)
}

// sendAs builds its own requests, because kgo commits offsets only for its own group.
func (w *world) sendAs(n *neighbor, at place) {
	id, epoch, err := n.cl.ProducerID(w.ctx())
	require.NoError(w, err)
	n.txn.offsets[at] = w.next()
	commit := &kmsg.TxnOffsetCommitRequest{TransactionalID: n.id, Group: at.group, ProducerID: id, ProducerEpoch: epoch, Generation: -1}
	commit.Topics = []kmsg.TxnOffsetCommitRequestTopic{{
		Topic: consumed, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Partition: at.slot, Offset: n.txn.offsets[at], LeaderEpoch: -1}},
	}}
	for _, req := range []kmsg.Request{&kmsg.AddOffsetsToTxnRequest{TransactionalID: n.id, Group: at.group, ProducerID: id, ProducerEpoch: epoch}, commit} {
		resp, err := w.admin.Request(w.ctx(), req)
		for _, code := range faultnet.ErrorCodes(resp) {
			err = errors.Join(err, kerr.ErrorForCode(code))
		}
		require.NoError(w, err)
	}
}

func (w *world) endAs(n *neighbor, commit bool) {
	w.logf("kgo as %s commits: %v", n.id, commit)
	if commit && time.Since(n.began) < longTimeout {
		require.NoError(w, n.cl.EndTransaction(w.ctx(), kgo.TryCommit))
		n.txn.outcome = committed
	} else if time.Since(n.began) < longTimeout {
		require.NoError(w, n.cl.EndTransaction(w.ctx(), kgo.TryAbort))
	}
}

// takeOverFromKgo lets kgo have one of the application's IDs for a few transactions, and takes it back.
func (w *world) takeOverFromKgo() bool {
	wr := pick(w, w.writers...)
	w.abandon(wr)
	wr.owners++
	w.awaitCalm()
	n := w.newNeighbor(wr.id, wr.slot)
	for range w.rng.IntN(3) {
		w.openAs(n)
		w.endAs(n, w.oneIn(2))
	}
	if w.oneIn(2) {
		w.openAs(n)
	}
	n.cl.Close()
	w.start(wr)
	return true
}

// neighborBegins opens a transaction that lasts for many steps.
func (w *world) neighborBegins() bool {
	if len(w.neighbors) >= 2 {
		return false
	}
	w.awaitCalm()
	n := w.newNeighbor(fmt.Sprint("other/", w.next()), w.newSlot())
	w.openAs(n)
	w.neighbors = append(w.neighbors, n)
	return true
}

func (w *world) neighborEnds() bool {
	if len(w.neighbors) == 0 {
		return false
	}
	w.awaitCalm()
	w.endAs(w.neighbors[0], w.oneIn(2))
	w.neighbors[0].cl.Close()
	w.neighbors = slices.Delete(w.neighbors, 0, 1)
	return true
}

// shortenPartition leaves a partition below min.insync.replicas, with a commit that waits for its marker
// there. Any other transaction that adds the partition cannot complete either.
func (w *world) shortenPartition() {
	w.nodes--
	for _, replicas := range [][]int32{{1}, {0}, {0, w.nodes}} {
		assigned, err := kadm.NewClient(w.admin).AlterPartitionAssignments(w.ctx(), kadm.AlterPartitionAssignmentsReq{outputs[0]: {shortPartition: replicas}})
		require.NoError(w, errors.Join(err, assigned.Error()))
	}
	n := w.newNeighbor(stuckID, 0)
	defer n.cl.Close()
	n.txn, n.began = w.newTxn(n.id), time.Now()
	require.NoError(w, w.cluster.MoveCoordinator(n.id, 0))
	require.NoError(w, n.cl.BeginTransaction())
	require.NoError(w, n.cl.ProduceSync(w.ctx(), w.newRecord(n.txn, outputs[0], shortPartition)).FirstErr())
	require.NoError(w, w.cluster.KillNode(w.nodes))
	w.endAs(n, true)
	w.admin.ForceMetadataRefresh()
	w.idle(time.Second)
}
