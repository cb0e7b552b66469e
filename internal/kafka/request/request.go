// Package request builds the read-only requests that have more than one sender in the library and
// the command. It sends nothing: the target, the versions and the retry rule are the caller's. Where
// callers agree on those too, they share a function of internal/kafka/query.
//
// Each builder returns a new request, on which the caller may set further fields. [IsValidTopic] tells
// which topic names a request may contain.
package request

import "github.com/twmb/franz-go/pkg/kmsg"

// APIVersions requests the versions that a broker supports.
func APIVersions() *kmsg.ApiVersionsRequest { return kmsg.NewPtrApiVersionsRequest() }

// MetadataOfAll requests the brokers and every topic.
func MetadataOfAll() *kmsg.MetadataRequest { return kmsg.NewPtrMetadataRequest() }

// Metadata requests the brokers and the named topics, if any. It does not auto-create them.
func Metadata(topics ...string) *kmsg.MetadataRequest {
	req := MetadataOfAll()
	req.Topics = make([]kmsg.MetadataRequestTopic, len(topics)) // never nil, which means all
	for i, name := range topics {
		req.Topics[i].Topic = &name
	}
	return req
}

// MetadataByID is like [Metadata] for topic IDs, which need version 12.
func MetadataByID(ids ...[16]byte) *kmsg.MetadataRequest {
	req := Metadata()
	for _, id := range ids {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{TopicID: id})
	}
	return req
}

// DescribeCluster requests the operations on the cluster that the principal is authorized for.
func DescribeCluster() *kmsg.DescribeClusterRequest {
	req := kmsg.NewPtrDescribeClusterRequest()
	req.IncludeClusterAuthorizedOperations = true
	return req
}

// DescribeConfigs requests the given keys of each named resource, or all keys if keys is nil.
func DescribeConfigs(kind kmsg.ConfigResourceType, names []string, keys ...string) *kmsg.DescribeConfigsRequest {
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, name := range names {
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{ResourceType: kind, ResourceName: name, ConfigNames: keys})
	}
	return req
}

// DescribeTransactions requests the states of transactional IDs.
func DescribeTransactions(ids ...string) *kmsg.DescribeTransactionsRequest {
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = ids
	return req
}

// ListTransactions requests a coordinator's transactional IDs: those of the given producers, or all
// if none is given.
func ListTransactions(producerIDs ...int64) *kmsg.ListTransactionsRequest {
	req := kmsg.NewPtrListTransactionsRequest()
	req.ProducerIDFilters = producerIDs
	return req
}

// DescribeGroups requests the state and the members of classic groups.
func DescribeGroups(groups ...string) *kmsg.DescribeGroupsRequest {
	req := kmsg.NewPtrDescribeGroupsRequest()
	req.Groups = groups
	return req
}

// DescribeShareGroupOffsets requests the start offsets of all partitions of share groups.
func DescribeShareGroupOffsets(groups ...string) *kmsg.DescribeShareGroupOffsetsRequest {
	req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
	for _, group := range groups {
		req.Groups = append(req.Groups, kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: group})
	}
	return req
}

// DescribeSharePartitions requests a share group's offsets in some partitions. A coordinator that is unavailable
// reports no start offset for them, and no error.
func DescribeSharePartitions(group string, partitions map[string][]int32) *kmsg.DescribeShareGroupOffsetsRequest {
	req := DescribeShareGroupOffsets(group)
	for topic, indexes := range partitions {
		req.Groups[0].Topics = append(req.Groups[0].Topics, kmsg.DescribeShareGroupOffsetsRequestGroupTopic{Topic: topic, Partitions: indexes})
	}
	return req
}

// ShareGroupDescribe requests the members of share groups.
func ShareGroupDescribe(groups ...string) *kmsg.ShareGroupDescribeRequest {
	req := kmsg.NewPtrShareGroupDescribeRequest()
	req.GroupIDs = groups
	return req
}
