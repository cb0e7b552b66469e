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

// partitioner returns the source's partitioner for a topic.
func (s *Source) partitioner(t *topic) *topicPartitioner {
	if s.last != nil && s.last.topic == t {
		return s.last
	}
	if s.last != nil && s.partitioners == nil {
		s.partitioners = map[*topic]*topicPartitioner{s.last.topic: s.last}
	}
	tp := s.partitioners[t]
	if tp == nil {
		tp = &topicPartitioner{topic: t, p: s.o.Partitioner.ForTopic(t.name)}
		tp.byBackup, _ = tp.p.(kgo.TopicBackupPartitioner)
		tp.onNewBatch, _ = tp.p.(kgo.TopicPartitionerOnNewBatch)
		if s.partitioners != nil {
			s.partitioners[t] = tp
		}
	}
	s.last = tp
	return tp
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
