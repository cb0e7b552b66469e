package request

import "github.com/twmb/franz-go/pkg/kmsg"

// Topic names some partitions of a topic.
type Topic struct {
	Name       string
	Partitions []int32
}

// Topics converts partitions by topic name, in no particular order.
func Topics(partitions map[string][]int32) []Topic {
	topics := make([]Topic, 0, len(partitions))
	for name, indexes := range partitions {
		topics = append(topics, Topic{name, indexes})
	}
	return topics
}

// AppendPartition adds a partition to topics. The partitions of a topic must be added consecutively.
func AppendPartition(topics []Topic, name string, partition int32) []Topic {
	if len(topics) == 0 || topics[len(topics)-1].Name != name {
		topics = append(topics, Topic{Name: name})
	}
	last := &topics[len(topics)-1]
	last.Partitions = append(last.Partitions, partition)
	return topics
}

// The isolation levels of ListOffsets and Fetch.
const (
	ReadUncommitted int8 = 0
	ReadCommitted   int8 = 1
)

// The timestamps that have a special meaning in ListOffsets.
const (
	Latest        = -1 // the high watermark, or with ReadCommitted the last stable offset
	Earliest      = -2 // the start offset
	MaxTimestamp  = -3 // the record with the highest timestamp
	EarliestLocal = -4 // the first offset that the leader reads from its own disk, and not from tiered storage
)

// EarliestLocalVersion is the first version of ListOffsets that knows [EarliestLocal]. It is older than tiered storage.
const EarliestLocalVersion = 8

// MaxTimestampVersion is the first version of ListOffsets that knows [MaxTimestamp]. In an earlier one, a broker
// takes it for an ordinary time, and returns its oldest record without an error.
const MaxTimestampVersion = 7

// ListOffsets requests each partition's first offset that is no older than timestamp.
func ListOffsets(timestamp int64, isolation int8, topics ...Topic) *kmsg.ListOffsetsRequest {
	return ListOffsetsFunc(func(string, int32) int64 { return timestamp }, isolation, topics...)
}

// ListOffsetsFunc is like [ListOffsets], with a timestamp for each partition.
func ListOffsetsFunc(timestamp func(topic string, partition int32) int64, isolation int8, topics ...Topic) *kmsg.ListOffsetsRequest {
	req := kmsg.NewPtrListOffsetsRequest()
	req.IsolationLevel = isolation
	for _, t := range topics {
		rt := kmsg.ListOffsetsRequestTopic{Topic: t.Name}
		for _, p := range t.Partitions {
			rp := kmsg.NewListOffsetsRequestTopicPartition()
			rp.Partition, rp.Timestamp = p, timestamp(t.Name, p)
			rt.Partitions = append(rt.Partitions, rp)
		}
		req.Topics = append(req.Topics, rt)
	}
	return req
}

// Fetch requests up to maxBytes of one partition, read uncommitted and without waiting for data.
// Versions before 13 send the topic's name, and later ones its ID.
func Fetch(topic string, topicID [16]byte, partition int32, offset int64, maxBytes int32) *kmsg.FetchRequest {
	rp := kmsg.NewFetchRequestTopicPartition()
	rp.Partition, rp.FetchOffset, rp.PartitionMaxBytes = partition, offset, maxBytes
	req := kmsg.NewPtrFetchRequest()
	req.MaxBytes = maxBytes
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic, TopicID: topicID, Partitions: []kmsg.FetchRequestTopicPartition{rp}}}
	return req
}

// DescribeProducers requests every producer that the partitions know.
func DescribeProducers(topics ...Topic) *kmsg.DescribeProducersRequest {
	req := kmsg.NewPtrDescribeProducersRequest()
	for _, t := range topics {
		req.Topics = append(req.Topics, kmsg.DescribeProducersRequestTopic{Topic: t.Name, Partitions: t.Partitions})
	}
	return req
}

// OffsetFetch requests a group's committed offsets for the given partitions, or for all if none is
// given. It has the layout of versions up to 7, since later ones batch groups.
func OffsetFetch(group string, topics ...Topic) *kmsg.OffsetFetchRequest {
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Group = group
	for _, t := range topics {
		req.Topics = append(req.Topics, kmsg.OffsetFetchRequestTopic{Topic: t.Name, Partitions: t.Partitions})
	}
	return req
}

// StableOffsetFetch is like [OffsetFetch], but fails with UNSTABLE_OFFSET_COMMIT for an offset that
// an open transaction has sent.
func StableOffsetFetch(group string, topics ...Topic) *kmsg.OffsetFetchRequest {
	req := OffsetFetch(group, topics...)
	req.RequireStable = true
	return req
}

// StableOffsetFetchOfGroups is [StableOffsetFetch] for several groups. kgo splits it for versions before 8.
func StableOffsetFetchOfGroups(groups map[string][]Topic) *kmsg.OffsetFetchRequest {
	req := StableOffsetFetch("")
	for group, topics := range groups {
		g := kmsg.NewOffsetFetchRequestGroup()
		g.Group = group
		for _, t := range topics {
			g.Topics = append(g.Topics, kmsg.OffsetFetchRequestGroupTopic{Topic: t.Name, Partitions: t.Partitions})
		}
		req.Groups = append(req.Groups, g)
	}
	return req
}
