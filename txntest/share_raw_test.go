package txntest_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

const (
	gap     int8 = 0
	accept  int8 = 1
	release int8 = 2
	reject  int8 = 3
	renew   int8 = 4
)

// sharer sends single requests of a member of a share group to a node.
type sharer struct {
	t      *testing.T
	opts   []kgo.Opt
	cl     *kgo.Client
	node   int
	group  string
	topic  string
	id     [16]byte
	member string
	epoch  int32 // the member's
	next   int32 // epoch of the share session
	parts  []int32
}

// shareOn joins a group and waits until the member can fetch.
func shareOn(t *testing.T, opts []kgo.Opt, node int, group, topic string) *sharer {
	t.Helper()
	s := &sharer{t: t, opts: opts, node: node, group: group, topic: topic, member: rand.Text()[:22], parts: []int32{0}}
	s.connect()
	require.Eventually(t, func() bool {
		details, err := kadm.NewClient(s.cl).ListTopics(s.ctx(), topic)
		require.NoError(t, err)
		s.id = details[topic].ID
		return details.Error() == nil
	}, 20*time.Second, 2*time.Millisecond, "the node does not know the topic")
	s.join()
	return s
}

func (s *sharer) ctx() context.Context {
	ctx, cancel := context.WithTimeout(s.t.Context(), 30*time.Second)
	s.t.Cleanup(cancel)
	return ctx
}

// connect gives the member a connection of its own.
func (s *sharer) connect() {
	s.t.Helper()
	cl, err := kgo.NewClient(append(append([]kgo.Opt(nil), s.opts...), kgo.MaxVersions(nil), kgo.RetryTimeout(10*time.Second))...)
	require.NoError(s.t, err)
	s.t.Cleanup(cl.Close)
	s.cl = cl
}

// reconnect closes the connection and opens another.
func (s *sharer) reconnect() {
	s.t.Helper()
	s.cl.Close()
	s.connect()
}

func (s *sharer) call(req kmsg.Request) kmsg.Response {
	s.t.Helper()
	resp, err := s.cl.Broker(s.node).Request(s.ctx(), req)
	require.NoError(s.t, err)
	return resp
}

// heartbeat sends a ShareGroupHeartbeat, to whichever node coordinates the group.
func (s *sharer) heartbeat(epoch int32) *kmsg.ShareGroupHeartbeatResponse {
	s.t.Helper()
	req := kmsg.NewPtrShareGroupHeartbeatRequest()
	req.GroupID, req.MemberID, req.MemberEpoch = s.group, s.member, epoch
	if epoch == 0 {
		req.SubscribedTopicNames = []string{s.topic}
	}
	resp, err := req.RequestWith(s.ctx(), s.cl)
	require.NoError(s.t, err)
	return resp
}

// join joins the group and waits until its partitions can be fetched: a group first has to
// initialize them.
func (s *sharer) join() {
	s.t.Helper()
	require.Eventually(s.t, func() bool {
		resp := s.heartbeat(s.epoch)
		if resp.ErrorCode != 0 {
			return false
		}
		s.epoch = resp.MemberEpoch
		return resp.Assignment != nil && len(resp.Assignment.TopicPartitions) > 0
	}, 30*time.Second, 2*time.Millisecond, "the group gives the member nothing")
	require.Eventually(s.t, func() bool { return s.probe() == 0 }, 30*time.Second, 2*time.Millisecond,
		"the share partition is not initialized")
}

// probe returns the error code of a fetch of no records.
func (s *sharer) probe() int16 {
	s.t.Helper()
	req := s.newFetch(0)
	req.MemberID = kmsg.StringPtr("probe")
	resp := s.call(req).(*kmsg.ShareFetchResponse)
	code := resp.ErrorCode
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			code = max(code, -p.ErrorCode, p.ErrorCode)
			require.Empty(s.t, p.AcquiredRecords, "there must be no records yet")
		}
	}
	return code
}

func (s *sharer) newFetch(epoch int32) *kmsg.ShareFetchRequest {
	req := kmsg.NewPtrShareFetchRequest()
	req.GroupID, req.MemberID, req.ShareSessionEpoch = &s.group, &s.member, epoch
	req.MinBytes, req.MaxBytes, req.MaxRecords, req.BatchSize = 1, 1<<20, 500, 500
	t := kmsg.NewShareFetchRequestTopic()
	t.TopicID = s.id
	for _, p := range s.parts {
		tp := kmsg.NewShareFetchRequestTopicPartition()
		tp.Partition = p
		t.Partitions = append(t.Partitions, tp)
	}
	req.Topics = append(req.Topics, t)
	return req
}

// acks adds acknowledgements to a request for partition 0.
func acks(s *sharer, batches ...ack) kmsg.ShareAcknowledgeRequestTopic {
	return s.acksOf(0, batches...)
}

// ack is a batch of acknowledgements.
type ack struct {
	first, last int64
	types       []int8
}

func one(offset int64, typ int8) ack { return ack{offset, offset, []int8{typ}} }

func (s *sharer) acksOf(partition int32, batches ...ack) kmsg.ShareAcknowledgeRequestTopic {
	t := kmsg.NewShareAcknowledgeRequestTopic()
	t.TopicID = s.id
	p := kmsg.NewShareAcknowledgeRequestTopicPartition()
	p.Partition = partition
	for _, b := range batches {
		batch := kmsg.NewShareAcknowledgeRequestTopicPartitionAcknowledgementBatch()
		batch.FirstOffset, batch.LastOffset, batch.AcknowledgeTypes = b.first, b.last, b.types
		p.AcknowledgementBatches = append(p.AcknowledgementBatches, batch)
	}
	t.Partitions = append(t.Partitions, p)
	return t
}

// tryFetch sends a ShareFetch with any epoch.
func (s *sharer) tryFetch(epoch int32, edit func(*kmsg.ShareFetchRequest)) *kmsg.ShareFetchResponse {
	s.t.Helper()
	req := s.newFetch(epoch)
	if edit != nil {
		edit(req)
	}
	return s.call(req).(*kmsg.ShareFetchResponse)
}

// got is a range of acquired records.
type got struct {
	partition   int32
	first, last int64
	deliveries  int16
}

func acquired(resp *kmsg.ShareFetchResponse) (all []got) {
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			for _, r := range p.AcquiredRecords {
				all = append(all, got{p.Partition, r.FirstOffset, r.LastOffset, r.DeliveryCount})
			}
		}
	}
	return all
}

// fetch returns the records that there are, without waiting.
func (s *sharer) fetch(edits ...func(*kmsg.ShareFetchRequest)) []got {
	s.t.Helper()
	resp := s.tryFetch(s.next, func(req *kmsg.ShareFetchRequest) {
		for _, edit := range edits {
			edit(req)
		}
	})
	require.Zero(s.t, resp.ErrorCode)
	s.next++
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			require.Zero(s.t, p.ErrorCode)
		}
	}
	return acquired(resp)
}

// await fetches until there is something.
func (s *sharer) await(edits ...func(*kmsg.ShareFetchRequest)) (all []got) {
	s.t.Helper()
	edits = append(edits, func(req *kmsg.ShareFetchRequest) { req.MaxWaitMillis = 200 })
	require.Eventually(s.t, func() bool {
		all = s.fetch(edits...)
		return len(all) > 0
	}, 20*time.Second, time.Millisecond, "no records come")
	return all
}

// fetchesNothing asserts that there are no records for a moment.
func (s *sharer) fetchesNothing() {
	s.t.Helper()
	require.Empty(s.t, s.fetch(func(req *kmsg.ShareFetchRequest) { req.MaxWaitMillis = 300 }))
}

// tryAck sends a ShareAcknowledge with any epoch.
func (s *sharer) tryAck(epoch int32, renewal bool, topics ...kmsg.ShareAcknowledgeRequestTopic) *kmsg.ShareAcknowledgeResponse {
	s.t.Helper()
	req := kmsg.NewPtrShareAcknowledgeRequest()
	req.GroupID, req.MemberID, req.ShareSessionEpoch, req.IsRenewAck = &s.group, &s.member, epoch, renewal
	req.Topics = topics
	return s.call(req).(*kmsg.ShareAcknowledgeResponse)
}

// ack acknowledges records of partition 0, and returns its error code.
func (s *sharer) ack(batches ...ack) int16 {
	s.t.Helper()
	renewal := false
	for _, b := range batches {
		for _, typ := range b.types {
			renewal = renewal || typ == renew
		}
	}
	resp := s.tryAck(s.next, renewal, acks(s, batches...))
	require.Zero(s.t, resp.ErrorCode)
	s.next++
	return resp.Topics[0].Partitions[0].ErrorCode
}

// stage sends a TxnShareAcknowledge.
func (s *sharer) stage(r *raw, o owner, topics ...kmsg.ShareAcknowledgeRequestTopic) *wire.TxnShareAcknowledgeResponse {
	s.t.Helper()
	req := wire.NewTxnShareAcknowledgeRequest()
	req.TransactionalID, req.ProducerID, req.ProducerEpoch = r.id, o.id, o.epoch
	req.GroupID, req.MemberID, req.MemberEpoch = s.group, s.member, s.epoch
	req.Topics = topics
	return s.call(req).(*wire.TxnShareAcknowledgeResponse)
}

// mustStage is stage for partition 0, and asserts that it succeeds.
func (s *sharer) mustStage(r *raw, o owner, batches ...ack) {
	s.t.Helper()
	require.Equal(s.t, "0: [0]", codes(s.stage(r, o, acks(s, batches...))))
}

// codes formats a response's top-level and per-partition error codes.
func codes(resp *wire.TxnShareAcknowledgeResponse) string {
	var parts []int16
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			parts = append(parts, p.ErrorCode)
		}
	}
	return fmt.Sprint(resp.ErrorCode, ": ", parts)
}

// topLevelError returns the output of codes for a response that failed with err.
func topLevelError(err *kerr.Error) string { return fmt.Sprint(err.Code, ": []") }

// partitionErrors returns the output of codes for a response whose partitions failed with errs.
func partitionErrors(errs ...*kerr.Error) string {
	var parts []int16
	for _, err := range errs {
		parts = append(parts, err.Code)
	}
	return fmt.Sprint("0: ", parts)
}

// groupConfigs sets configurations of a group.
func groupConfigs(t *testing.T, opts []kgo.Opt, group string, configs map[string]string) {
	t.Helper()
	cl, err := kgo.NewClient(opts...)
	require.NoError(t, err)
	defer cl.Close()
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	res := kmsg.NewIncrementalAlterConfigsRequestResource()
	res.ResourceType, res.ResourceName = kmsg.ConfigResourceTypeGroupConfig, group
	for k, v := range configs {
		cfg := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
		cfg.Name, cfg.Value = k, kmsg.StringPtr(v)
		res.Configs = append(res.Configs, cfg)
	}
	req.Resources = append(req.Resources, res)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	resp, err := req.RequestWith(ctx, cl)
	require.NoError(t, err)
	require.Zero(t, resp.Resources[0].ErrorCode)
}

// produceTo writes records, one batch each.
func produceTo(t *testing.T, opts []kgo.Opt, topic string, partition int32, values ...string) {
	t.Helper()
	cl, err := kgo.NewClient(append(append([]kgo.Opt(nil), opts...), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(t, err)
	defer cl.Close()
	for _, v := range values {
		rec := &kgo.Record{Topic: topic, Partition: partition, Value: []byte(v)}
		require.NoError(t, cl.ProduceSync(t.Context(), rec).FirstErr())
	}
}
