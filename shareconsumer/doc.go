// Package shareconsumer is a share group consumer (KIP-932) whose
// acknowledgements can be part of a transaction.
//
// In a share group, all members share the records of a partition. Each record
// goes to one member at a time, under a lock that expires. A record that the
// member accepts is done. One that it releases, or keeps too long, is delivered
// again.
//
//	c, err := shareconsumer.New(nc, "group", shareconsumer.Topics("orders"))
//	defer c.Close(ctx)
//	for {
//		batch, err := c.Poll(ctx, 100)
//		if err != nil { ... }
//		for _, r := range batch.Records {
//			r.Ack(handle(r)) // kgo.AckAccept, AckRelease or AckReject
//		}
//	}
//
// # Acknowledgements
//
// [Record.Ack] and [Consumer.MarkAcks] only mark records. The marks are sent
// with the next fetch, by [Consumer.FlushAcks], or when half of a lock is over.
// Each mark has one result: nil, or the reason why the broker refused it. After
// an error the record is delivered again, unless only the answer was lost
// ([AckResult].Err). A nil result does not prove that the record was still
// held: brokers silently accept acknowledgements of what was done long ago.
//
// With [ImplicitAcks], each Poll accepts the records of the one before.
//
// # Locks
//
// The lock of a record starts with the fetch that acquired it and lasts until
// [Record.AcquisitionDeadline]. [Consumer.Renew] and [AutoRenew] prolong it
// (KIP-1222, Kafka 4.2 and later). If the connection to a leader is lost, so
// are all its locks: acknowledgements then fail with [ErrNotHeld].
//
// # Exactly once
//
// [Consumer.AcknowledgeTransactionally] ties records to the transaction that
// writes their results. On released brokers (Kafka 4.2 and later) every member
// of the group needs the same [ClaimLog] for that, a topic that [CreateClaimLog]
// makes. At most one transaction then commits with each record, and Poll skips
// a committed record that is delivered again. The group's delivery limit still
// applies. After a reset of the group's offsets, call [BumpGeneration].
// Conditions and cost are in docs/exactly-once-share-groups.md.
//
// # Concurrency
//
// All methods may be called by several goroutines at once. A consumer has its
// own connections and, from the first Poll on, a goroutine for its membership.
package shareconsumer
