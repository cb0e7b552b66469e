package publisher

import "sync/atomic"

// Stats is what a publisher is doing. Each running call of Publish counts in at most one field.
type Stats struct {
	// Prefix is the prefix of the publisher's transactional IDs.
	Prefix string

	// WaitingForMetadata is how many calls wait for a topic or partition to be found.
	WaitingForMetadata int
	// WaitingForPartition is how many calls wait for a stalled partition to recover.
	WaitingForPartition int
	// WaitingForBuffer is how many calls wait for space in the buffer: see [ProducerOpts].
	WaitingForBuffer int
	// WaitingInQueue is how many calls wait because all transactions that may run are running:
	// see [Sessions]. Under load some always do, and they share the next transaction.
	WaitingInQueue int
	// InTransaction is how many calls are in a transaction, or wait for one to begin.
	InTransaction int

	// Stalled lists the partitions that have stopped acknowledging records, in order. A partition
	// leaves the list when it acknowledges one, or when no call has needed it for a minute.
	Stalled []StalledPartition

	// Transactions is how many transactions the publisher has committed. It omits those whose
	// outcome it has not learned.
	Transactions int64
}

// StalledPartition is a partition whose calls wait outside the shared transactions.
type StalledPartition struct {
	Topic string
	// Partition is -1 for the records that may go to any partition, such as those without a key.
	Partition int32
}

// waiters counts the calls that are at each of the steps which can block.
type waiters struct {
	forMetadata  atomic.Int64
	forPartition atomic.Int64
	forBuffer    atomic.Int64
	forResult    atomic.Int64 // in the queue or in an attempt
}

// Stats returns what the publisher is doing now. It sends no request, and does not block.
func (p *Publisher) Stats() Stats {
	queued := p.queue.len()
	return Stats{
		Prefix:              p.prefix,
		WaitingForMetadata:  int(p.waiters.forMetadata.Load()),
		WaitingForPartition: int(p.waiters.forPartition.Load()),
		WaitingForBuffer:    int(p.waiters.forBuffer.Load()),
		WaitingInQueue:      queued,
		InTransaction:       max(int(p.waiters.forResult.Load())-queued, 0), // the two are read at different moments
		Stalled:             p.quarantine.inDemand(),
		Transactions:        p.runner.commits.Load(),
	}
}
