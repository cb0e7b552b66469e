package dlq

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Copies are the records that replays have written to a topic, beyond the offsets of its stopped readers.
//
// A copy is stranded if it is tagged for a group that has stopped reading the topic before it got there. A
// replay stores nothing about its copies, so they are found by reading the topic, and are paired with their dead
// letters by key, value and original timestamp.
type Copies struct {
	// Snapshot has the copies. It is nil if no stopped reader has offsets.
	Snapshot *query.Snapshot

	readers  Readers
	progress map[string]map[int32]progress // the stopped readers' progress, by group and partition
	latest   map[firstCopy]*Copy
	// lacksTimestamps reports that brokers have overwritten timestamps that --keep-timestamps had restored.
	lacksTimestamps bool
	letters         map[fingerprint]*candidates // has an entry for each stranded copy
	addressed       map[addressedRecord]*Copy   // the latest copies
}

// addressedRecord identifies the copies of a record that are tagged for one group.
type addressedRecord struct {
	fingerprint

	group string
}

// firstCopy identifies a copy and those that were made from it.
type firstCopy struct {
	Place

	content digest
}

// FindCopies reads a topic from the offsets of its stopped readers, or of the one that is named.
func FindCopies(ctx context.Context, cl *kgo.Client, tc *transport.Client, readers Readers, only string) (*Copies, error) {
	cs := &Copies{readers: readers, progress: make(map[string]map[int32]progress), latest: make(map[firstCopy]*Copy), letters: make(map[fingerprint]*candidates)}
	from := make(map[int32]int64)
	for _, g := range readers.groups {
		if readers.isReading(g.name) {
			continue
		}
		found, err := readProgress(ctx, cl, tc, g, readers.topic)
		if err != nil {
			return nil, err
		}
		cs.progress[g.name] = found
		for partition, p := range found {
			isSelected := only == "" || only == g.name
			lowest, ok := from[partition]
			if isSelected && (!ok || p.next < lowest) {
				from[partition] = p.next
			}
		}
	}
	if len(from) == 0 {
		return cs, nil
	}
	// Behind an open transaction there may be a later copy. Without it, the earlier one would be sent again twice.
	var err error
	cs.Snapshot, err = settledSnapshot(ctx, tc, readers.topic)
	if err != nil {
		return nil, err
	}
	for i, p := range cs.Snapshot.Partitions {
		offset, ok := from[int32(i)]
		if !ok {
			offset = math.MaxInt64
		}
		if err := cs.Snapshot.Read(ctx, int32(i), max(offset, p.Start), cs.see); err != nil {
			return nil, err
		}
	}
	cs.addressed = make(map[addressedRecord]*Copy)
	for _, c := range cs.latest {
		cs.addressed[addressedRecord{cs.keyOf(c.fingerprint), c.Group()}] = c
		cs.assess(c)
		if c.isStranded && (only == "" || only == c.Group()) {
			cs.letters[cs.keyOf(c.fingerprint)] = new(candidates)
		}
	}
	return cs, nil
}

// see stores the copies among records, which must be in log order. A copy replaces the one it was made from.
func (cs *Copies) see(records []*kgo.Record, _ int64) error {
	const logAppendTime = 1
	for _, r := range records {
		if c := parseCopy(r); c != nil {
			cs.latest[firstCopy{Place{r.Partition, c.history[0].offset}, c.fingerprint.content}] = c
			if !cs.lacksTimestamps && r.Attrs.TimestampType() == logAppendTime {
				cs.lacksTimestamps = lastValue(r.Headers, timestampHeader) == ""
			}
		}
	}
	return nil
}

// assess decides whether a copy is stranded, and sets its Doubt if the group's progress does not prove that.
// It needs proof only for the latest copy. The earlier ones had theirs when they were sent again, and their
// groups may have been deleted since. Whether the letter is sent again depends on the copy's group:
//
//   - It has members that read the topic: the letter is left for that group.
//   - It has moved past the copy: the letter is not sent.
//   - It is a consumer group whose offset is at or before the copy: the letter is sent, unless the group has
//     committed the copy past a gap.
//   - It is a share group with claims in ktxn-claims, all of them before the copy: the letter is sent.
//   - It is any other share group, whose start offset proves nothing about later records: the replay only warns.
//   - It has no offset in the partition, or unreadable offset metadata: the replay only warns.
func (cs *Copies) assess(c *Copy) {
	for _, d := range c.history {
		if cs.readers.isReading(d.group) || cs.progress[d.group][c.Partition].hasConsumed(d.offset) {
			return
		}
	}
	p, hasOffset := cs.progress[c.Group()][c.Partition]
	c.isStranded = hasOffset
	if c.Offset < p.provenFrom {
		c.Doubt = p.doubt
	}
}

// keyOf returns the fingerprint by which copies and letters are paired. It omits the timestamp if brokers have
// overwritten any.
func (cs *Copies) keyOf(f fingerprint) fingerprint {
	if cs.lacksTimestamps {
		f.millis = 0
	}
	return f
}

// HasOffset reports whether a group still reads the topic, or has an offset in a partition.
func (cs *Copies) HasOffset(group string, partition int32) bool {
	_, ok := cs.progress[group][partition]
	return ok || cs.readers.isReading(group)
}

// candidates are the dead letters with one fingerprint, oldest first.
type candidates struct {
	all     []*candidate
	byOwner map[string][]*candidate
}

type candidate struct {
	place       Place
	sourceTopic string
	isTaken     bool
}

// takeLast returns the last candidate that no copy has taken, or nil, and the candidates before it.
func takeLast(list []*candidate) (*candidate, []*candidate) {
	for i, c := range slices.Backward(list) {
		if !c.isTaken {
			c.isTaken = true
			return c, list[:i]
		}
	}
	return nil, nil
}

// AddLetter adds a dead letter that a replay may have sent to the topic.
func (cs *Copies) AddLetter(l Letter, owner string) {
	same := cs.letters[cs.keyOf(fingerprintOf(l.SourceKey(), l.Value, l.SourceMillis()))]
	if same == nil {
		return
	}
	if same.byOwner == nil {
		same.byOwner = make(map[string][]*candidate)
	}
	c := &candidate{place: l.Place(), sourceTopic: l.SourceTopic}
	same.all = append(same.all, c)
	same.byOwner[owner] = append(same.byOwner[owner], c)
}

// Stranded returns the stranded copies of the added letters in log order, including those with a Doubt. It
// omits the letters that were sent for the group successor, which may be empty. It may be called once.
//
// A letter counts for one copy, the latest. Suppose an operator has reset the position and replayed the letter
// for the successor. The first copy is still stranded, but sending it again would repeat the record.
func (cs *Copies) Stranded(successor string) (stranded []*Copy) {
	latestFirst := slices.SortedFunc(maps.Values(cs.latest), func(a, b *Copy) int {
		return cmp.Or(cmp.Compare(b.history[0].offset, a.history[0].offset), cmp.Compare(a.Partition, b.Partition))
	})
	for _, c := range latestFirst {
		same := cs.letters[cs.keyOf(c.fingerprint)]
		if same == nil || same.byOwner == nil {
			continue
		}
		var letter *candidate
		owner := c.history[0].group
		isSent := c.WasSentFor(successor)
		// Any other copy may be for a group that has a dead-letter topic of its own.
		mayBeReassigned := c.isStranded || isSent || len(c.history) > 1
		letter, same.byOwner[owner] = takeLast(same.byOwner[owner])
		if letter == nil && mayBeReassigned {
			letter, same.all = takeLast(same.all)
		}
		if letter != nil && c.isStranded && !isSent {
			c.Letter, c.SourceTopic = letter.place, letter.sourceTopic
			stranded = append(stranded, c)
		}
	}
	slices.SortFunc(stranded, func(a, b *Copy) int {
		return cmp.Or(cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
	})
	return stranded
}
