package txntest_test

import (
	"context"
	"hash/crc32"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// owner is a producer ID and its epoch.
type owner struct {
	id    int64
	epoch int16
}

func (o owner) plus(epochs int16) owner { return owner{o.id, o.epoch + epochs} }

// raw sends single requests for one transactional ID to a node.
type raw struct {
	t     *testing.T
	cl    *kgo.Client
	node  int
	id    string
	topic string

	// of InitProducerId
	timeout time.Duration
	edit    func(*wire.InitProducerIDRequest)
}

func rawOn(t *testing.T, opts []kgo.Opt, node int, id, topic string) *raw {
	t.Helper()
	cl, err := kgo.NewClient(append(opts, kgo.MaxVersions(nil), kgo.RetryTimeout(10*time.Second))...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return &raw{t: t, cl: cl, node: node, id: id, topic: topic, timeout: time.Minute}
}

func (r *raw) call(req kmsg.Request) kmsg.Response {
	r.t.Helper()
	resp, err := r.try(req)
	require.NoError(r.t, err)
	return resp
}

func (r *raw) try(req kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(r.t.Context(), 20*time.Second)
	defer cancel()
	return r.cl.Broker(r.node).Request(ctx, req)
}

// capped is a request with a highest version.
type capped struct {
	kmsg.Request

	version int16
}

func (c capped) MaxVersion() int16 { return c.version }

// tryInit sends InitProducerId. held is the identity to recover with, if there is one.
func (r *raw) tryInit(held ...owner) *wire.InitProducerIDResponse {
	r.t.Helper()
	req := wire.NewInitProducerIDRequest()
	req.TransactionalID, req.TransactionTimeoutMillis = &r.id, int32(r.timeout.Milliseconds())
	for _, o := range held {
		req.ProducerID, req.ProducerEpoch = o.id, o.epoch
	}
	if r.edit != nil {
		r.edit(req)
	}
	return r.call(req).(*wire.InitProducerIDResponse)
}

// init is tryInit, repeated until the last transaction is complete.
func (r *raw) init(held ...owner) owner {
	r.t.Helper()
	var resp *wire.InitProducerIDResponse
	require.Eventually(r.t, func() bool {
		resp = r.tryInit(held...)
		return resp.ErrorCode != kerr.ConcurrentTransactions.Code && resp.ErrorCode != kerr.CoordinatorLoadInProgress.Code && resp.ErrorCode != kerr.NotCoordinator.Code
	}, 20*time.Second, 5*time.Millisecond, "InitProducerId stays busy")
	require.Zero(r.t, resp.ErrorCode)
	return owner{resp.ProducerID, resp.ProducerEpoch}
}

// initError returns the error code of InitProducerId once the last transaction is complete.
func (r *raw) initError(held owner) (code int16) {
	r.t.Helper()
	require.Eventually(r.t, func() bool {
		code = r.tryInit(held).ErrorCode
		return code != kerr.ConcurrentTransactions.Code
	}, 20*time.Second, 5*time.Millisecond, "InitProducerId stays busy")
	return code
}

func keep(req *wire.InitProducerIDRequest) { req.KeepPreparedTxn = true }

func twoPhase(req *wire.InitProducerIDRequest) { req.Enable2Pc = true }

func ongoing(resp *wire.InitProducerIDResponse) owner {
	return owner{resp.OngoingTxnProducerID, resp.OngoingTxnProducerEpoch}
}

func identityOf(resp *wire.InitProducerIDResponse) owner {
	return owner{resp.ProducerID, resp.ProducerEpoch}
}

// endTxn sends EndTxn in a version, and returns the identity in the response.
func (r *raw) endTxn(o owner, commit bool, version int16) (int16, owner) {
	r.t.Helper()
	req := kmsg.NewPtrEndTxnRequest()
	req.TransactionalID, req.ProducerID, req.ProducerEpoch, req.Commit = r.id, o.id, o.epoch, commit
	resp := r.call(capped{req, version}).(*kmsg.EndTxnResponse)
	return resp.ErrorCode, owner{resp.ProducerID, resp.ProducerEpoch}
}

// endTxnUntilDone is endTxn, repeated until the markers are written.
func (r *raw) endTxnUntilDone(o owner, commit bool, version int16) (int16, owner) {
	r.t.Helper()
	var (
		code int16
		next owner
	)
	require.Eventually(r.t, func() bool {
		code, next = r.endTxn(o, commit, version)
		return code != kerr.ConcurrentTransactions.Code
	}, 20*time.Second, 5*time.Millisecond, "EndTxn stays busy")
	return code, next
}

func (r *raw) add(o owner) int16 {
	r.t.Helper()
	req := kmsg.NewPtrAddPartitionsToTxnRequest()
	req.TransactionalID, req.ProducerID, req.ProducerEpoch = r.id, o.id, o.epoch
	topic := kmsg.NewAddPartitionsToTxnRequestTopic()
	topic.Topic, topic.Partitions = r.topic, []int32{0}
	req.Topics = append(req.Topics, topic)
	resp := r.call(capped{req, 3}).(*kmsg.AddPartitionsToTxnResponse)
	return resp.Topics[0].Partitions[0].ErrorCode
}

// work begins a transaction with one record, using the protocol that matches an
// EndTxn version.
func (r *raw) work(o owner, sequence int32, value string, version int16) {
	r.t.Helper()
	if version < 5 {
		require.Eventually(r.t, func() bool {
			code := r.add(o)
			require.Contains(r.t, []int16{0, kerr.ConcurrentTransactions.Code}, code)
			return code == 0
		}, 20*time.Second, 5*time.Millisecond, "AddPartitionsToTxn stays busy")
		require.Zero(r.t, r.produce(o, sequence, value, 11))
		return
	}
	require.Eventually(r.t, func() bool {
		code := r.produce(o, sequence, value, 12)
		require.Contains(r.t, []int16{0, kerr.ConcurrentTransactions.Code}, code)
		return code == 0
	}, 20*time.Second, 5*time.Millisecond, "Produce stays busy")
}

// produce writes a record in a transaction.
func (r *raw) produce(o owner, sequence int32, value string, version int16) int16 {
	r.t.Helper()
	return r.produceBatch(encode(o, sequence, value), version)
}

func (r *raw) produceBatch(batch []byte, version int16) int16 {
	r.t.Helper()
	req := kmsg.NewPtrProduceRequest()
	req.TransactionID, req.Acks, req.TimeoutMillis = &r.id, -1, 10_000
	topic := kmsg.NewProduceRequestTopic()
	topic.Topic = r.topic
	partition := kmsg.NewProduceRequestTopicPartition()
	partition.Records = batch
	topic.Partitions = append(topic.Partitions, partition)
	req.Topics = append(req.Topics, topic)
	resp := r.call(capped{req, version}).(*kmsg.ProduceResponse)
	return resp.Topics[0].Partitions[0].ErrorCode
}

// plainBatch returns a batch of a producer without an identity.
func plainBatch(value string) []byte { return batchOf(owner{-1, -1}, -1, value, 0) }

// encode returns a transactional batch of one record.
func encode(o owner, sequence int32, value string) []byte { return batchOf(o, sequence, value, 0x10) }

func batchOf(o owner, sequence int32, value string, attributes int16) []byte {
	rec := kmsg.Record{Value: []byte(value)}
	rec.Length = int32(len(rec.AppendTo(nil)) - 1)
	b := kmsg.RecordBatch{
		PartitionLeaderEpoch: -1, Magic: 2, Attributes: attributes,
		FirstTimestamp: time.Now().UnixMilli(), MaxTimestamp: time.Now().UnixMilli(),
		ProducerID: o.id, ProducerEpoch: o.epoch, FirstSequence: sequence,
		NumRecords: 1, Records: rec.AppendTo(nil),
	}
	b.Length = int32(len(b.AppendTo(nil)) - 12)
	b.CRC = int32(crc32.Checksum(b.AppendTo(nil)[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b.AppendTo(nil)
}

// addOffsets adds the group of commitOffset.
func addOffsets(r *raw, o owner) int16 {
	req := kmsg.NewPtrAddOffsetsToTxnRequest()
	req.TransactionalID, req.ProducerID, req.ProducerEpoch, req.Group = r.id, o.id, o.epoch, "g-"+r.id
	return r.call(capped{req, 3}).(*kmsg.AddOffsetsToTxnResponse).ErrorCode
}

func commitOffset(r *raw, o owner, version int16, offset int64) int16 {
	return commitOffsetAs(r, o, version, offset, "")
}

// commitOffsetAs is commitOffset by a member of the group, of generation 1.
func commitOffsetAs(r *raw, o owner, version int16, offset int64, member string) int16 {
	req := kmsg.NewPtrTxnOffsetCommitRequest()
	req.TransactionalID, req.ProducerID, req.ProducerEpoch, req.Group = r.id, o.id, o.epoch, "g-"+r.id
	if member != "" {
		req.MemberID, req.Generation = member, 1
	}
	topic := kmsg.NewTxnOffsetCommitRequestTopic()
	topic.Topic = r.topic
	p := kmsg.NewTxnOffsetCommitRequestTopicPartition()
	p.Offset = offset
	topic.Partitions = append(topic.Partitions, p)
	req.Topics = append(req.Topics, topic)
	return r.call(capped{req, version}).(*kmsg.TxnOffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
}

func (r *raw) describe() kmsg.DescribeTransactionsResponseTransactionState {
	r.t.Helper()
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{r.id}
	return r.call(req).(*kmsg.DescribeTransactionsResponse).TransactionStates[0]
}

// ownerOf returns the identity in a description.
func ownerOf(s kmsg.DescribeTransactionsResponseTransactionState) owner {
	return owner{s.ProducerID, s.ProducerEpoch}
}

func (r *raw) heartbeat(o owner) int16 {
	r.t.Helper()
	req := wire.NewTxnHeartbeatRequest()
	req.TransactionalID, req.ProducerID, req.ProducerEpoch = r.id, o.id, o.epoch
	return r.call(req).(*wire.TxnHeartbeatResponse).ErrorCode
}
