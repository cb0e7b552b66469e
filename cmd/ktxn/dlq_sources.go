package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/replaytag"
)

// sourceRecords reads the records that have become dead letters. It is given their offsets in advance, and reads
// each partition once, in ascending order and only as far as the letters so far need.
//
// Letters mix their source partitions, and a share group writes them in any order. Fetching at each letter's offset
// would therefore read up to a megabyte per letter. Keeping each partition's last fetch was rejected: that takes a
// megabyte of memory per partition, and helps only while the offsets ascend.
type sourceRecords struct {
	partitions map[sourceID]*sourcePartition
	snapshots  map[string]*query.Snapshot
	unreadable map[string]bool // the topics that are missing, or whose READ ACL is
}

// sourceID names a partition of a source topic.
type sourceID struct {
	topic     string
	partition int32
}

func sourceIDOf(l dlq.Letter) sourceID { return sourceID{l.SourceTopic, l.SourcePartition} }

// sourcePartition has the records of one partition that dead letters name.
type sourcePartition struct {
	records []sourceRecord // sorted by offset
	next    int64          // the records below this offset have been read
}

// sourceRecord is what a replay needs to know of the record at an offset.
type sourceRecord struct {
	offset  int64
	content [sha256.Size]byte // zero unless a record was read at the offset
	isCopy  bool              // a replay has written the record
}

// errSourceUnreadable says that the record of a dead letter is no longer in its source topic, or may not be read.
var errSourceUnreadable = errors.New("the record cannot be read in its source topic")

// newSourceRecords returns a reader for the records at some offsets. It does no I/O.
func newSourceRecords(offsets map[sourceID][]int64) sourceRecords {
	s := sourceRecords{
		partitions: make(map[sourceID]*sourcePartition),
		snapshots:  make(map[string]*query.Snapshot),
		unreadable: make(map[string]bool),
	}
	for id, wanted := range offsets {
		slices.Sort(wanted)
		wanted = slices.Compact(wanted)
		records := make([]sourceRecord, len(wanted))
		for i, offset := range wanted {
			records[i].offset = offset
		}
		s.partitions[id] = &sourcePartition{records: records}
	}
	return s
}

// covers reports whether s was given the source offset of l.
func (s *sourceRecords) covers(l dlq.Letter) bool {
	p := s.partitions[sourceIDOf(l)]
	if p == nil {
		return false
	}
	_, isWanted := p.search(l.SourceOffset)
	return isWanted
}

// find returns the record that became l, which s must cover. It compares the content too, because a recreated topic
// has other records at the same offsets.
func (s *sourceRecords) find(ctx context.Context, c *cluster, l dlq.Letter) (sourceRecord, error) {
	if s.unreadable[l.SourceTopic] {
		return sourceRecord{}, errSourceUnreadable
	}
	id := sourceIDOf(l)
	err := s.readThrough(ctx, c, id, l.SourceOffset)
	if isDLQDenial(err) || errors.Is(err, query.ErrTopicMissing) {
		s.unreadable[l.SourceTopic] = true
		return sourceRecord{}, errSourceUnreadable
	}
	if err != nil {
		return sourceRecord{}, err
	}
	p := s.partitions[id]
	at, _ := p.search(l.SourceOffset)
	if p.records[at].content != contentDigest(l.SourceKey(), l.Value) {
		return sourceRecord{}, errSourceUnreadable
	}
	return p.records[at], nil
}

// readThrough reads a partition's wanted records up to and including the one at an offset. Each fetch begins at a
// wanted record, so long gaps are not read.
func (s *sourceRecords) readThrough(ctx context.Context, c *cluster, id sourceID, offset int64) error {
	topic, err := s.snapshot(ctx, c, id.topic)
	if err != nil {
		return err
	}
	hasPartition := id.partition >= 0 && int(id.partition) < len(topic.Partitions)
	if !hasPartition || offset >= topic.Partitions[id.partition].End {
		return errSourceUnreadable
	}
	p := s.partitions[id]
	p.next = max(p.next, topic.Partitions[id.partition].Start)
	for p.next <= offset {
		firstUnread, _ := p.search(p.next)
		fetched, next, err := topic.Fetch(ctx, id.partition, p.records[firstUnread].offset)
		if err != nil {
			return err
		}
		p.remember(fetched)
		p.next = next
	}
	return nil
}

// snapshot returns the bounds that a topic had when s first needed them.
func (s *sourceRecords) snapshot(ctx context.Context, c *cluster, name string) (*query.Snapshot, error) {
	if topic := s.snapshots[name]; topic != nil {
		return topic, nil
	}
	topic, err := query.TakeSnapshot(ctx, door.Of(c.nc), name)
	if err != nil {
		return nil, err
	}
	s.snapshots[name] = topic
	return topic, nil
}

// search returns the index of the first wanted record at or after an offset, and whether it is at that offset.
func (p *sourcePartition) search(offset int64) (at int, isWanted bool) {
	return slices.BinarySearchFunc(p.records, offset, func(r sourceRecord, offset int64) int { return cmp.Compare(r.offset, offset) })
}

// remember fills in the wanted records that a fetch has returned.
func (p *sourcePartition) remember(fetched []*kgo.Record) {
	for _, r := range fetched {
		if at, isWanted := p.search(r.Offset); isWanted {
			_, isCopy := replaytag.OriginOf(r)
			p.records[at] = sourceRecord{offset: r.Offset, content: contentDigest(r.Key, r.Value), isCopy: isCopy}
		}
	}
}

// contentDigest identifies a key and a value.
func contentDigest(key, value []byte) [sha256.Size]byte {
	ofKey := sha256.Sum256(key)
	ofValue := sha256.Sum256(value)
	return sha256.Sum256(slices.Concat(ofKey[:], ofValue[:]))
}
