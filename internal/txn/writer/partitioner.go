package writer

import (
	"github.com/twmb/franz-go/pkg/kgo"
)

// topicPartitioner chooses partitions of one topic for one source. Writer.mu guards it.
type topicPartitioner struct {
	topic      *topic
	p          kgo.TopicPartitioner
	byBackup   kgo.TopicBackupPartitioner     // p, if it implements the interface
	onNewBatch kgo.TopicPartitionerOnNewBatch // p, if it implements the interface
	backup     backupIter
}

// topicPartitioners holds what one kgo.Partitioner has created for each topic. Writer.mu guards it.
type topicPartitioners struct {
	byTopic map[*topic]*topicPartitioner // nil until there is a second topic
	last    *topicPartitioner            // the partitioner of the last record's topic
}

// forTopic returns the partitioner that p has created for t. p is the same in every call.
func (ps *topicPartitioners) forTopic(p kgo.Partitioner, t *topic) *topicPartitioner {
	if ps.last != nil && ps.last.topic == t {
		return ps.last
	}
	if ps.last != nil && ps.byTopic == nil {
		ps.byTopic = map[*topic]*topicPartitioner{ps.last.topic: ps.last}
	}
	tp := ps.byTopic[t]
	if tp == nil {
		tp = &topicPartitioner{topic: t, p: p.ForTopic(t.name)}
		tp.byBackup, _ = tp.p.(kgo.TopicBackupPartitioner)
		tp.onNewBatch, _ = tp.p.(kgo.TopicPartitionerOnNewBatch)
		if ps.byTopic != nil {
			ps.byTopic[t] = tp
		}
	}
	ps.last = tp
	return tp
}

// Partitioners is a partitioner beside that of a source, with its state for each topic of one writer.
type Partitioners struct {
	of      kgo.Partitioner
	created topicPartitioners
}

// NewPartitioners returns the Partitioners of p.
func NewPartitioners(p kgo.Partitioner) *Partitioners { return &Partitioners{of: p} }

// partitioner returns the partitioner that places rec in t: see [Handle.Partitioners].
func (rec *plainRecord) partitioner(t *topic) *topicPartitioner {
	if own := rec.partitioners; own != nil {
		if tp := own.created.forTopic(own.of, t); tp.p.RequiresConsistency(rec.content) {
			return tp
		}
	}
	return rec.src.partitioners.forTopic(rec.src.o.Partitioner, t)
}

// choose returns the partition for a record. Partitions without a leader are left out,
// unless the partitioner must always choose the same partition for the record.
func (tp *topicPartitioner) choose(tx *transaction, r *kgo.Record) (int, *noPartitionError) {
	t := tp.topic
	choice := t.writable
	if tx.w.avoidance != nil {
		choice = tx.w.avoidance.choice(t)
	}
	n := len(choice)
	if n == 0 || tp.p.RequiresConsistency(r) {
		choice = nil
		n = len(t.metadata.Partitions)
	}
	var i int
	if tp.byBackup != nil {
		tp.backup = backupIter{tx, t, choice, n}
		i = tp.byBackup.PartitionByBackup(r, n, &tp.backup)
		tp.backup.tx = nil // do not retain the transaction after it ends
	} else {
		i = tp.p.Partition(r, n)
	}
	if i < 0 || i >= n {
		return 0, &noPartitionError{i, n}
	}
	if choice != nil {
		i = choice[i]
	}
	return i, nil
}

// backupIter is the kgo.TopicBackupIter of one choice: how many records are buffered
// for each partition, from the last to the first, as in kgo.
type backupIter struct {
	tx     *transaction
	topic  *topic
	choice []int // the partitions to choose from; nil for all
	left   int
}

// Rem returns how many partitions are left.
func (i *backupIter) Rem() int { return i.left }

// Next returns the index of the next partition, and how many records are buffered for
// it. As in kgo, it must not be called when none is left.
func (i *backupIter) Next() (int, int64) {
	i.left--
	id := i.left
	if i.choice != nil {
		id = i.choice[i.left]
	}
	if p := i.topic.partitions[id]; p != nil && p.tx == i.tx {
		return i.left, p.buffered
	}
	return i.left, 0
}
