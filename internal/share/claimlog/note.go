package claimlog

import (
	"context"
	"maps"
)

// A note lists offsets that are done although no claim has them: records that were accepted or rejected outside a
// transaction, and offsets without a record. It is encoded as a checkpoint that covers nothing, so it takes effect
// immediately, even beside a claim whose transaction aborts.

// noteOf returns the note that lists offsets, or nil if there are none.
func noteOf(group string, generation int64, offsets map[Partition]Ranges) map[string]Done {
	if len(offsets) == 0 {
		return nil
	}
	done := Done{Generation: generation, Partitions: make(map[Partition]DoneOffsets, len(offsets))}
	for p, ranges := range offsets {
		done.Partitions[p] = DoneOffsets{Above: ranges}
	}
	return map[string]Done{group: done}
}

// Note writes that offsets are done.
func (l *Log) Note(ctx context.Context, offsets map[Partition]Ranges) error {
	if len(offsets) == 0 {
		return nil
	}
	return l.write(ctx, Record{Checkpoint: noteOf(l.group, l.currentGeneration(), offsets)}.Encode())
}

// NoteRedelivered raises the group's redelivered offsets. It writes nothing if the view has them already.
func (l *Log) NoteRedelivered(ctx context.Context, below map[Partition]int64) error {
	raised := maps.Clone(below)
	l.mu.Lock()
	maps.DeleteFunc(raised, func(p Partition, offset int64) bool {
		known, _ := l.view.offsetOf(redeliveredOffsets, l.group, p)
		return offset <= known
	})
	l.mu.Unlock()
	if len(raised) == 0 {
		return nil
	}
	return l.write(ctx, redeliveredOffsets.record(l.group, l.currentGeneration(), raised).Encode())
}
