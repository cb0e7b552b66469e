package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/loop/offsetmeta"
)

type partition struct {
	topic string
	index int32
}

func (p partition) String() string { return fmt.Sprintf("partition %d of topic %q", p.index, p.topic) }

func (p partition) compare(o partition) int {
	return cmp.Or(cmp.Compare(p.topic, o.topic), cmp.Compare(p.index, o.index))
}

// wrap adds the partition to err, unless that is nil.
func (p partition) wrap(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%v: %w", p, err)
}

// position is where a group is in a partition.
type position struct {
	offset    int64     // the group is never delivered a record below this offset again
	floorHash floorHash // identifies the topic; unknownTopic if its ID is not known
	last      *lastMark // the partition's last mark, or nil if it is not known
}

// offsets holds the positions of a group.
type offsets struct {
	positions map[partition]position
	err       error // why some or all partitions are missing
}

// add enters one partition of a response. It omits a partition that has an error or no offset.
func (o *offsets) add(p partition, offset int64, metadata string, code int16) {
	switch {
	case code != 0:
		o.err = p.wrap(kerr.ErrorForCode(code))
	case offset >= 0:
		if o.positions == nil {
			o.positions = make(map[partition]position)
		}
		at := position{offset: offset}
		if m, err := offsetmeta.Decode(metadata); err == nil && m.Offset == offset {
			at.floorHash = floorHashOf(m.TopicID)
			at.last = decodeLastMark(p, m.Sections[loopcall.NoteSection])
		}
		o.positions[p] = at
	}
}

// identifiedOffsets returns the result of read, with the topic IDs that the commit metadata lacks. After looking
// those up, it reads again, or a topic that was just recreated could get a floor from its predecessor's offset.
func identifiedOffsets(ctx context.Context, tc *transport.Client, group string, read func(context.Context, *transport.Client, string) offsets) offsets {
	o := read(ctx, tc, group)
	names := make(map[string]bool)
	for p, at := range o.positions {
		if at.floorHash == unknownTopic {
			names[p.topic] = true
		}
	}
	if len(names) == 0 {
		return o
	}
	ctx, cancel := context.WithTimeout(ctx, ownTimeout)
	defer cancel()
	topics, err := query.LookUpTopics(ctx, tc, slices.Collect(maps.Keys(names)))
	if err != nil {
		return offsets{err: fmt.Errorf("looking up the topics of group %q: %w", group, err)}
	}
	o = read(ctx, tc, group)
	for p, at := range o.positions {
		topic, ok := topics[p.topic]
		switch {
		case at.floorHash != unknownTopic:
			// The commit metadata has the topic's ID.
		case ok && topic.Err == nil:
			at.floorHash = floorHashOf(topic.ID)
			o.positions[p] = at
		default:
			delete(o.positions, p)
		}
	}
	return o
}

// loopOffsets returns the positions of a loop's group.
func loopOffsets(ctx context.Context, loop *loopcall.Loop) offsets {
	if loop.IsShareGroup {
		return identifiedOffsets(ctx, loop.Transport, loop.Group, startOffsets)
	}
	return identifiedOffsets(ctx, loop.Transport, loop.Group, committedOffsets)
}

// readOffsets sends call, and has read add the offsets of its response.
func readOffsets(ctx context.Context, tc *transport.Client, group string, call transport.Call, read func(*offsets, kmsg.Response)) (o offsets) {
	ctx, cancel := context.WithTimeout(ctx, ownTimeout)
	defer cancel()
	res := tc.Lookup().Do(ctx, call)
	switch {
	case errors.Is(res.Err, kerr.GroupIDNotFound): // the group is new, or of the other kind
	case errors.Is(res.Err, kerr.GroupAuthorizationFailed):
		o.err = transport.DeniedGroup(res.Err, kmsg.ACLOperationDescribe, group)
	case res.Err != nil:
		o.err = res.Err
	default:
		read(&o, res.Resp)
	}
	if o.err != nil {
		o.err = fmt.Errorf("reading the offsets of group %q: %w", group, o.err)
	}
	return o
}

// committedOffsets returns the positions of a consumer group. They do not include the offsets of an open transaction.
func committedOffsets(ctx context.Context, tc *transport.Client, group string) offsets {
	return readOffsets(ctx, tc, group, transport.Call{
		Target:     transport.GroupCoordinator(group),
		MaxVersion: 7, // later ones have another layout
		New:        func() kmsg.Request { return request.OffsetFetch(group) },
		Code:       func(r kmsg.Response) (int16, string) { return r.(*kmsg.OffsetFetchResponse).ErrorCode, "" },
	}, func(o *offsets, r kmsg.Response) {
		for _, t := range r.(*kmsg.OffsetFetchResponse).Topics {
			for _, p := range t.Partitions {
				o.add(partition{t.Topic, p.Partition}, p.Offset, transport.Text(p.Metadata), p.ErrorCode)
			}
		}
	})
}

// startOffsets returns the positions of a share group.
func startOffsets(ctx context.Context, tc *transport.Client, group string) offsets {
	return readOffsets(ctx, tc, group, query.ShareGroupOffsetsCall(group), func(o *offsets, r kmsg.Response) {
		for _, t := range r.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0].Topics {
			for _, p := range t.Partitions {
				o.add(partition{t.Topic, p.Partition}, p.StartOffset, "", p.ErrorCode)
			}
		}
	})
}

// anyOffsets returns the positions of a group whose kind is unknown. A name belongs to only one kind.
func anyOffsets(ctx context.Context, tc *transport.Client, group string) offsets {
	if o := committedOffsets(ctx, tc, group); len(o.positions) > 0 || o.err != nil {
		return o
	}
	if o := startOffsets(ctx, tc, group); !errors.Is(o.err, kerr.UnsupportedVersion) {
		return o
	}
	return offsets{} // the cluster has no share groups
}
