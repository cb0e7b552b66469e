package wire

import (
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Minimum encoded element sizes in bytes, for readArray.
const (
	minTopic            = 16 + 1 + 1        // uuid, empty array, no tags
	minShareAcks        = 4 + 1 + 1         // partition, empty array, no tags
	minShareAckBatch    = 8 + 8 + 1 + 1     // offsets, empty array, no tags
	minShareAckResponse = 4 + 2 + 1 + 9 + 1 // partition, code, null, leader, no tags
	minEndpoint         = 4 + 1 + 4 + 1 + 1 // node, empty string, port, null, no tags
	minInt8, minInt32   = 1, 4
)

func appendShareTopic(dst []byte, v *kmsg.ShareAcknowledgeRequestTopic) []byte {
	dst = kbin.AppendUuid(dst, v.TopicID)
	dst = appendArray(dst, v.Partitions, appendShareAcks)
	return appendTags(dst, &v.UnknownTags)
}

func readShareTopic(b *kbin.Reader, v *kmsg.ShareAcknowledgeRequestTopic) {
	v.TopicID = b.Uuid()
	v.Partitions = readArray(b, minShareAcks, readShareAcks)
	v.UnknownTags = kmsg.ReadTags(b)
}

func appendShareAcks(dst []byte, v *kmsg.ShareAcknowledgeRequestTopicPartition) []byte {
	dst = kbin.AppendInt32(dst, v.Partition)
	dst = appendArray(dst, v.AcknowledgementBatches, appendShareAckBatch)
	return appendTags(dst, &v.UnknownTags)
}

func readShareAcks(b *kbin.Reader, v *kmsg.ShareAcknowledgeRequestTopicPartition) {
	v.Partition = b.Int32()
	v.AcknowledgementBatches = readArray(b, minShareAckBatch, readShareAckBatch)
	v.UnknownTags = kmsg.ReadTags(b)
}

func appendShareAckBatch(dst []byte, v *kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch) []byte {
	dst = kbin.AppendInt64(dst, v.FirstOffset)
	dst = kbin.AppendInt64(dst, v.LastOffset)
	dst = appendArray(dst, v.AcknowledgeTypes, appendInt8)
	return appendTags(dst, &v.UnknownTags)
}

func readShareAckBatch(b *kbin.Reader, v *kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch) {
	v.FirstOffset = b.Int64()
	v.LastOffset = b.Int64()
	v.AcknowledgeTypes = readArray(b, minInt8, readInt8)
	v.UnknownTags = kmsg.ReadTags(b)
}

func appendShareTopicResponse(dst []byte, v *kmsg.ShareAcknowledgeResponseTopic) []byte {
	dst = kbin.AppendUuid(dst, v.TopicID)
	dst = appendArray(dst, v.Partitions, appendShareAckResponse)
	return appendTags(dst, &v.UnknownTags)
}

func readShareTopicResponse(b *kbin.Reader, v *kmsg.ShareAcknowledgeResponseTopic) {
	v.TopicID = b.Uuid()
	v.Partitions = readArray(b, minShareAckResponse, readShareAckResponse)
	v.UnknownTags = kmsg.ReadTags(b)
}

func appendShareAckResponse(dst []byte, v *kmsg.ShareAcknowledgeResponseTopicPartition) []byte {
	dst = kbin.AppendInt32(dst, v.Partition)
	dst = kbin.AppendInt16(dst, v.ErrorCode)
	dst = kbin.AppendCompactNullableString(dst, v.ErrorMessage)
	dst = kbin.AppendInt32(dst, v.CurrentLeader.LeaderID)
	dst = kbin.AppendInt32(dst, v.CurrentLeader.LeaderEpoch)
	dst = appendTags(dst, &v.CurrentLeader.UnknownTags)
	return appendTags(dst, &v.UnknownTags)
}

func readShareAckResponse(b *kbin.Reader, v *kmsg.ShareAcknowledgeResponseTopicPartition) {
	v.Partition = b.Int32()
	v.ErrorCode = b.Int16()
	v.ErrorMessage = b.CompactNullableString()
	v.CurrentLeader.LeaderID = b.Int32()
	v.CurrentLeader.LeaderEpoch = b.Int32()
	v.CurrentLeader.UnknownTags = kmsg.ReadTags(b)
	v.UnknownTags = kmsg.ReadTags(b)
}

func appendNodeEndpoint(dst []byte, v *kmsg.ShareAcknowledgeResponseNodeEndpoint) []byte {
	dst = kbin.AppendInt32(dst, v.NodeID)
	dst = kbin.AppendCompactString(dst, v.Host)
	dst = kbin.AppendInt32(dst, v.Port)
	dst = kbin.AppendCompactNullableString(dst, v.Rack)
	return appendTags(dst, &v.UnknownTags)
}

func readNodeEndpoint(b *kbin.Reader, v *kmsg.ShareAcknowledgeResponseNodeEndpoint) {
	v.NodeID = b.Int32()
	v.Host = b.CompactString()
	v.Port = b.Int32()
	v.Rack = b.CompactNullableString()
	v.UnknownTags = kmsg.ReadTags(b)
}
