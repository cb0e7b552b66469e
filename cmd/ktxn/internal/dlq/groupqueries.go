package dlq

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
)

// groupQueries find the topics in which groups have offsets, and those that their members subscribe to. A
// streams group is known only by its offsets. The offsets of share groups need findShareOffsets.
var groupQueries = []groupQuery{
	{appliesTo: func(g *group) bool { return g.kind != kindShare }, request: offsetsRequest, read: readOffsets, field: committedOf},
	{appliesTo: hasMembers(kindClassic, kindUnreported), request: classicMembersRequest, read: readClassicMembers, field: subscribedOf},
	{appliesTo: hasMembers(kindConsumer), request: consumerMembersRequest, read: readConsumerMembers, field: subscribedOf},
	{appliesTo: hasMembers(kindShare), request: shareMembersRequest, read: readShareMembers, field: subscribedOf},
}

type foundFunc = func(name string, code int16, topics []string)

func committedOf(g *group) *[]string  { return &g.committed }
func subscribedOf(g *group) *[]string { return &g.subscribed }

func hasMembers(kinds ...groupKind) func(*group) bool {
	return func(g *group) bool { return !g.isEmpty && slices.Contains(kinds, g.kind) }
}

func offsetsRequest(names []string) kmsg.Request {
	req := request.OffsetFetch("")
	for _, name := range names {
		g := kmsg.NewOffsetFetchRequestGroup()
		g.Group = name
		req.Groups = append(req.Groups, g)
	}
	return req
}

func readOffsets(resp kmsg.Response, found foundFunc) {
	for _, g := range resp.(*kmsg.OffsetFetchResponse).Groups {
		var topics []string
		for _, t := range g.Topics {
			topics = append(topics, t.Topic)
		}
		found(g.Group, g.ErrorCode, topics)
	}
}

func classicMembersRequest(names []string) kmsg.Request { return request.DescribeGroups(names...) }

func readClassicMembers(resp kmsg.Response, found foundFunc) {
	for _, g := range resp.(*kmsg.DescribeGroupsResponse).Groups {
		var topics []string
		for _, m := range g.Members {
			if g.ProtocolType == "consumer" {
				var joined kmsg.ConsumerMemberMetadata
				_ = joined.ReadFrom(m.ProtocolMetadata) // the topics come first, whatever a client appends
				topics = append(topics, joined.Topics...)
			}
		}
		found(g.Group, g.ErrorCode, topics)
	}
}

func consumerMembersRequest(names []string) kmsg.Request {
	req := kmsg.NewPtrConsumerGroupDescribeRequest()
	req.Groups = names
	return req
}

func readConsumerMembers(resp kmsg.Response, found foundFunc) {
	for _, g := range resp.(*kmsg.ConsumerGroupDescribeResponse).Groups {
		var topics []string
		for _, m := range g.Members {
			topics = append(topics, m.SubscribedTopics...)
			for _, assigned := range m.Assignment.TopicPartitions { // for a regular expression
				topics = append(topics, assigned.Topic)
			}
		}
		found(g.Group, g.ErrorCode, topics)
	}
}

func shareMembersRequest(names []string) kmsg.Request { return request.ShareGroupDescribe(names...) }

func readShareMembers(resp kmsg.Response, found foundFunc) {
	for _, g := range resp.(*kmsg.ShareGroupDescribeResponse).Groups {
		var topics []string
		for _, m := range g.Members {
			topics = append(topics, m.SubscribedTopicNames...)
		}
		found(g.GroupID, g.ErrorCode, topics)
	}
}
