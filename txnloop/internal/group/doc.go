// Package group is a consumer group as the source of a loop. It tracks which partitions the member
// owns, and commits offsets only under a generation in which that is known.
//
// The state has three levels:
//
//   - A [Source] lasts as long as the loop's member.
//   - A membership is one kgo client in the group. If its positions may be wrong, the Source abandons
//     it: it commits nothing more under it, closes it, and joins with a new one.
//   - An assignment is a membership's ownership of one partition, from the time at which its start offset
//     is known until it is revoked or lost.
//
// An assignment begins in membership.go and start.go, which has resolve.go and bytime.go find its first offset.
// poll.go reads its records, in responses that fetchsizer.go limits, and acknowledge.go commits its offsets.
// Meanwhile, health.go checks every few seconds whether something keeps the member from fetching.
//
// The package uses these words:
//
//   - A position is the next offset to read in a partition.
//   - The finished ranges are the offsets beyond the committed offset that were committed past gaps. They are
//     stored in the offset's metadata, from which the next owner inherits them.
//   - A part is what one fetch response has of one partition.
//   - A rewind is any change of a position with kgo's SetOffsets. It is pending until a poll carries it out.
//   - A seek is a rewind that goes forward, over finished records.
//   - A jump is a change of a position that the log forces, because records were deleted or truncated.
//   - A session is kgo's group session, which begins with each call of OnPartitionsAssigned. The exceptions are
//     Kafka's session timeout, and the txnsession.Session in acknowledge.go.
package group
