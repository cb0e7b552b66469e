package txntest

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// holdTopics blocks CreateTopics and DeleteTopics until release is called.
func (c *Cluster) holdTopics() (release func()) {
	c.topicsBusy <- struct{}{}
	return func() { <-c.topicsBusy }
}

func handleDeleteTopics(c *conn, r *request) (kmsg.Response, action) {
	c.cluster.topicDeleted.Store(true)
	defer c.cluster.holdTopics()()
	resp, err := c.forwardWithFailover(r)
	if err != nil {
		return nil, hangup
	}
	for _, rt := range resp.(*kmsg.DeleteTopicsResponse).Topics {
		if rt.ErrorCode == 0 && rt.Topic != nil {
			c.cluster.producers.forget(*rt.Topic)
		}
	}
	return resp, respond
}

// groupOffset identifies an offset of a group.
type groupOffset struct {
	group, topic string
	partition    int32
}

// recordOffsets records the topic IDs of the offsets that kfake has accepted. t
// and the topics are held.
func (co *coordinator) recordOffsets(t *transaction, group string, resp *kmsg.TxnOffsetCommitResponse) {
	if t.offsets == nil {
		t.offsets = make(map[groupOffset][16]byte)
	}
	for _, rt := range resp.Topics {
		var info *kfake.TopicInfo
		if resp.Version >= 6 {
			info = co.c.fake.TopicIDInfo(rt.TopicID)
		} else {
			info = co.c.fake.TopicInfo(rt.Topic)
		}
		for _, rp := range rt.Partitions {
			if info != nil && rp.ErrorCode == 0 {
				t.offsets[groupOffset{group, info.Topic, rp.Partition}] = info.TopicID
			}
		}
	}
}

// endWithoutStaleOffsets is endInKfake, but does not commit the offsets of topics
// that were deleted during the transaction. kfake drops a deleted topic's committed
// offsets and keeps the pending ones, which a recreated topic would inherit.
func (co *coordinator) endWithoutStaleOffsets(t *transaction, commit, bump bool) int16 {
	offsets := t.offsets
	t.offsets = nil
	if !commit || len(offsets) == 0 {
		return co.endInKfake(t, commit, bump)
	}
	defer co.c.holdTopics()()
	deleted := make(map[string]bool)
	if co.c.topicDeleted.Load() {
		for o, id := range offsets {
			switch info := co.c.fake.TopicInfo(o.topic); {
			case info == nil:
				deleted[o.topic] = true
			case info.TopicID != id:
				co.revertOffset(t, o)
			}
		}
	}
	code := co.endInKfake(t, commit, bump)
	for topic := range deleted {
		// OffsetDelete fails while the group subscribes to the topic, so delete the topic again.
		if co.c.fake.CreateTopic(topic, 1, nil) == nil {
			_ = co.c.fake.DeleteTopic(topic)
		}
	}
	return code
}

// revertOffset replaces a pending offset, which kfake cannot remove, with the
// committed one, or with -1 if there is none.
func (co *coordinator) revertOffset(t *transaction, o groupOffset) {
	co.sendOffset(t, o, co.c.committedOffset(o))
}

// unknownTopicDelay limits a client to ten failed Fetch requests per second, so
// that a long wait in a bubble stays cheap.
const unknownTopicDelay = 100 * time.Millisecond

// delayUnknownTopic delays a response that reports a deleted topic and has no
// records. Kafka and kfake return it without waiting, and kgo fetches again
// immediately. In a testing/synctest bubble, the clock would never advance.
func (c *conn) delayUnknownTopic(resp *kmsg.FetchResponse) {
	unknown := false
	for _, rt := range resp.Topics {
		for _, rp := range rt.Partitions {
			if len(rp.RecordBatches) > 0 {
				return
			}
			switch rp.ErrorCode {
			case kerr.UnknownTopicOrPartition.Code, kerr.UnknownTopicID.Code, kerr.InconsistentTopicID.Code:
				unknown = true
			}
		}
	}
	if unknown {
		select {
		case <-time.After(unknownTopicDelay):
		case <-c.connected.Done():
		}
	}
}
