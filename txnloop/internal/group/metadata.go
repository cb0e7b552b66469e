package group

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/offsetmeta"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// storedOffset is what the group has committed for a partition.
type storedOffset struct {
	offset   int64
	metadata string
}

// offsetsFetched is kgo's OnOffsetsFetched. It keeps the response for start, which kgo calls next. A request of our own
// could return the metadata of another commit than the one whose offset kgo uses.
func (ms *membership) offsetsFetched(ctx context.Context, cl *kgo.Client, resp *kmsg.OffsetFetchResponse) error {
	stored := make(map[partitionKey]storedOffset)
	for _, g := range resp.Groups {
		for _, t := range g.Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 && p.Offset >= 0 {
					stored[partitionKey{t.Topic, p.Partition}] = storedOffset{p.Offset, transport.Text(p.Metadata)}
				}
			}
		}
	}
	ms.stored = stored
	if ms.cfg.OnOffsetsFetched == nil {
		return nil
	}
	return ms.cfg.OnOffsetsFetched(ctx, cl, resp)
}

// readMetadata returns the stored metadata that is valid for the positions at which partitions start.
func (ms *membership) readMetadata(positions map[partitionKey]scheduler.Position, topics map[string]query.Topic) (map[partitionKey]offsetmeta.Metadata, error) {
	valid := make(map[partitionKey]offsetmeta.Metadata)
	for key, at := range positions {
		stored := ms.stored[key]
		topic := topics[key.topic]
		discard := func(reason string) {
			ms.cfg.Warn("discarding the metadata of a committed offset, because "+reason+"; any records committed beyond it are processed again",
				"topic", key.topic, "partition", key.index, "offset", stored.offset)
		}
		m, err := offsetmeta.Decode(stored.metadata)
		switch {
		case err != nil:
			return nil, unreadable(key, stored.offset, err)
		case m.IsEmpty():
		case topic.Err != nil:
			return nil, partitionErr(key.topic, key.index, fmt.Errorf("checking the topic ID of the offset's metadata: %w", topic.Err)) // kgo rejoins
		case isOtherTopic(m.TopicID, topic.ID):
			discard("it was written for another topic with this name")
		case m.Offset != stored.offset:
			discard("it was written for another offset")
		case at.Offset != stored.offset:
			discard("the application starts at another offset")
		default:
			valid[key] = m
		}
	}
	return valid, nil
}

// unreadable returns the permanent error for metadata that cannot be decoded, with advice for the operator.
func unreadable(key partitionKey, offset int64, err error) error {
	remedy := fmt.Sprintf("reset the group's offset to %d, which repeats any records that were committed beyond it", offset)
	if errors.Is(err, offsetmeta.ErrVersion) {
		remedy = "upgrade ktxn, or " + remedy
	}
	return member.Permanent(partitionErr(key.topic, key.index, fmt.Errorf("%w; %s", err, remedy)))
}

// logEndTimeout limits the lookups that compare finished ranges with a log. It is short because all new partitions
// wait. Without a response, the scheduler still detects a truncation by the leader epoch of the new records.
const logEndTimeout = time.Second

// cutAtLogEnd drops the finished offsets that a log no longer has, since new records will get them.
func (ms *membership) cutAtLogEnd(ctx context.Context, metadata map[partitionKey]offsetmeta.Metadata) {
	timestamps := make(map[partitionKey]int64)
	for key, m := range metadata {
		if len(m.Finished.Ranges) > 0 {
			timestamps[key] = request.Latest
		}
	}
	if len(timestamps) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, logEndTimeout)
	defer cancel()
	ends, _ := ms.listOffsets(ctx, request.ReadUncommitted, timestamps)
	for key := range timestamps {
		m := metadata[key]
		end, ok := ends[key]
		last := m.Finished.Ranges[len(m.Finished.Ranges)-1].To - 1
		// A leader that has not yet learned of its successor returns an old end. Without topic IDs, a
		// lower epoch more likely means that the topic was recreated.
		isFormerLeader := end.leaderEpoch >= 0 && end.leaderEpoch < m.Finished.LeaderEpoch && m.TopicID != [16]byte{}
		isEndKnown := ok && end.offset >= 0 && !isFormerLeader
		if !isEndKnown || end.offset > last {
			continue
		}
		m.Finished = m.Finished.Within(0, end.offset)
		metadata[key] = m
		ms.report(scheduler.Failure{Op: OpReset, Err: partitionErr(key.topic, key.index, fmt.Errorf(
			"the log was truncated to offset %d, although records up to %d were committed; new records at those offsets will be processed", end.offset, last))})
	}
}

// metadataFor returns the metadata to commit with an offset. That includes a linked handler's note on the records that
// the offset covers, unless the text would then exceed limit. The note only serves a check, so it may be left out.
func (a *assignment) metadataFor(o scheduler.Offset, limit int) string {
	note := a.linked.TakeCovered(func(offset int64) bool {
		return offset < o.Position.Offset || len(o.Finished.Within(offset, offset+1).Ranges) > 0
	})
	if text := a.encode(o, note); len(text) <= limit {
		return text
	}
	return a.encode(o, "")
}

// encode returns the metadata of an offset: its finished ranges, the inherited sections, the note and the checkpoint.
func (a *assignment) encode(o scheduler.Offset, note string) string {
	sections := a.sections
	if note != "" || o.Checkpoint != "" {
		sections = make(map[string]string)
		maps.Copy(sections, a.sections)
	}
	if note != "" {
		sections[loopcall.NoteSection] = note
	}
	if o.Checkpoint != "" {
		sections[changelog.Section] = o.Checkpoint
	}
	return offsetmeta.Metadata{TopicID: a.topicID, Offset: o.Position.Offset, Finished: o.Finished, Sections: sections}.Encode()
}

// Assignment returns what a linked handler sees of a partition's assignment, or nil if the member does not own it.
func (s *Source) Assignment(topic string, index int32) *loopcall.Assignment {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ms := s.current; ms != nil {
		if a := ms.owned.partitions[partitionKey{topic, index}]; a != nil {
			return a.linked
		}
	}
	return nil
}
