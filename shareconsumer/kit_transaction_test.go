package shareconsumer_test

import (
	"context"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

func (k *kit) session(id string, opts ...txnsession.Opt) *txnsession.Session {
	k.Helper()
	s := k.Session(k.nc, id, opts...)
	require.NoError(k, s.Initialize(k.Ctx()))
	return s
}

// begun is a consumer with records and a session in a transaction.
func (k *kit) begun(n int, opts ...txnsession.Opt) (*shareconsumer.Consumer, *txnsession.Session, []*shareconsumer.Record) {
	k.Helper()
	k.produce(n)
	c := k.consumer()
	s := k.session("id-"+k.group, opts...)
	recs := k.poll(c, n)
	require.NoError(k, s.Begin(k.Ctx()))
	return c, s, recs
}

// abortable asserts that the transaction can only be aborted, that Abort then Begin
// work, and that the records are delivered again.
func (k *kit) abortable(c *shareconsumer.Consumer, s *txnsession.Session, recs []*shareconsumer.Record, err error) {
	k.Helper()
	require.True(k, txnsession.IsAbortable(err) && txnsession.IsNotCommitted(err), err)
	require.Equal(k, txnsession.StateAbortableError, s.State())
	require.True(k, txnsession.IsNotCommitted(s.Commit(k.Ctx())), "a commit is rejected")
	require.NoError(k, s.Abort(k.Ctx()))
	c.MarkAcks(kgo.AckRelease, recs...) // those that did not get into the transaction
	again := k.poll(c, len(recs))
	require.Equal(k, values(recs), values(again))
	require.NoError(k, s.Begin(k.Ctx()))
	require.NoError(k, c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(again...)...))
	require.NoError(k, s.Commit(k.Ctx()))
	k.nothing(c, 300*time.Millisecond)
}

// staged is begun, and the records are acknowledged in the transaction.
func (k *kit) staged(n int, opts ...txnsession.Opt) (*shareconsumer.Consumer, *txnsession.Session, []*shareconsumer.Record) {
	k.Helper()
	c, s, recs := k.begun(n, opts...)
	k.stage(c, s, recs...)
	return c, s, recs
}

func (k *kit) stage(c *shareconsumer.Consumer, s *txnsession.Session, recs ...*shareconsumer.Record) {
	k.Helper()
	require.NoError(k, c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...))
}

// notCommitted asserts that a commit fails for this reason before anything is sent.
func (k *kit) notCommitted(s *txnsession.Session, reason error) {
	k.Helper()
	err := s.Commit(k.Ctx())
	require.ErrorIs(k, err, reason)
	require.True(k, txnsession.IsAbortable(err) && txnsession.IsNotCommitted(err), err)
	require.Zero(k, k.Requests(kmsg.EndTxn))
	require.NoError(k, s.Abort(k.Ctx()))
}

// allowed is what the error of a session says may be called next.
func allowed(k *kit, err error) []string {
	var e *txnsession.Error
	require.ErrorAs(k, err, &e)
	return e.Allowed
}

// acknowledger is an application that acknowledges when it is flushed.
type acknowledger func(context.Context) error

func (a *acknowledger) Flush(ctx context.Context) error { return (*a)(ctx) }

func (*acknowledger) Discard(context.Context) error { return nil }

func (*acknowledger) Settle(txnsession.Verdict) {}

// beside starts a Commit and returns once it has begun to wait for the calls that
// add to the transaction, or has ended.
func (k *kit) beside(s *txnsession.Session) <-chan error {
	k.Helper()
	app := acknowledger(func(context.Context) error { return nil })
	txn, err := s.Enlist(&app, txnsession.PhaseWork)
	require.NoError(k, err)
	done := make(chan error, 1)
	go func() { done <- s.Commit(k.Ctx()) }()
	select {
	case <-txn.Ending():
	case err := <-done:
		done <- err
	}
	return done
}

// memberEpoch is what the coordinator has of a member.
func (k *kit) memberEpoch(member string) int32 {
	k.Helper()
	req := kmsg.NewPtrShareGroupDescribeRequest()
	req.GroupIDs = []string{k.group}
	resp, err := req.RequestWith(k.Ctx(), k.raw)
	if err != nil {
		k.Error(err)
		return -1
	}
	for _, m := range resp.Groups[0].Members {
		if m.MemberID == member {
			return m.MemberEpoch
		}
	}
	return -1
}

// marker is what a coordinator writes to the partitions of a share group's state.
func (k *kit) marker(producerID int64, epoch int16, commit bool) {
	k.Helper()
	req := kmsg.NewPtrWriteTxnMarkersRequest()
	m := kmsg.NewWriteTxnMarkersRequestMarker()
	m.ProducerID, m.ProducerEpoch, m.Committed = producerID, epoch, commit
	topic := kmsg.NewWriteTxnMarkersRequestMarkerTopic()
	topic.Topic, topic.Partitions = "__share_group_state", []int32{0}
	m.Topics = append(m.Topics, topic)
	req.Markers = append(req.Markers, m)
	resp, err := req.RequestWith(k.Ctx(), k.raw.Broker(0))
	require.NoError(k, err)
	require.Zero(k, resp.Markers[0].Topics[0].Partitions[0].ErrorCode)
}

// coordinator returns the node that coordinates a transactional ID.
func (k *kit) coordinator(id string) int32 {
	k.Helper()
	req := kmsg.NewPtrFindCoordinatorRequest()
	req.CoordinatorType, req.CoordinatorKeys = 1, []string{id}
	resp, err := req.RequestWith(k.Ctx(), k.raw)
	require.NoError(k, err)
	return resp.Coordinators[0].NodeID
}

func (k *kit) lead(node int32) {
	k.Helper()
	for p := range int32(partitions) {
		require.NoError(k, k.emb.MoveLeader(k.Topic, p, node))
	}
}

// apart moves the topic to a leader that is not the transaction coordinator, and returns that
// node and the third one.
func (k *kit) apart(id string) (leader, third int32) {
	k.Helper()
	at := k.coordinator(id)
	leader, third = (at+1)%3, (at+2)%3
	k.lead(leader)
	return leader, third
}

func (k *kit) die(node int32) {
	k.Helper()
	require.NoError(k, k.emb.KillNode(node))
	require.NoError(k, k.emb.RestartNode(node))
}

// transaction writes values to partition 0 in a transaction, and ends it. The marker
// takes an offset, and is there on return.
func (k *kit) transaction(end kgo.TransactionEndTry, values ...string) {
	k.Helper()
	cl := k.Kgo(kgo.TransactionalID("gaps-"+k.group), kgo.DefaultProduceTopic(k.Topic), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer cl.Close()
	require.NoError(k, cl.BeginTransaction())
	last := int64(-1)
	for _, v := range values {
		r, err := cl.ProduceSync(k.Ctx(), kgo.StringRecord(v)).First()
		require.NoError(k, err)
		last = r.Offset
	}
	require.NoError(k, cl.EndTransaction(k.Ctx(), end))
	require.Eventually(k, func() bool {
		stable, err := kadm.NewClient(k.raw).ListCommittedOffsets(k.Ctx(), k.Topic)
		o, ok := stable.Lookup(k.Topic, 0)
		return err == nil && ok && o.Offset > last+1
	}, 30*time.Second, 5*time.Millisecond, "the marker is written")
}
