package inbox

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/query"
	"github.com/ktxn/ktxn/internal/request"
	"github.com/ktxn/ktxn/internal/transport"
)

type partition struct {
	topic string
	index int32
}

// offsets holds, for each partition, the offset below which a group is never delivered a record again.
type offsets struct {
	below map[partition]int64
	err   error // why some or all partitions are missing
}

func (o *offsets) add(topic string, index int32, offset int64, code int16) {
	switch {
	case code != 0:
		o.err = fmt.Errorf("partition %d of topic %q: %w", index, topic, kerr.ErrorForCode(code))
	case offset > 0:
		if o.below == nil {
			o.below = make(map[partition]int64)
		}
		o.below[partition{topic, index}] = offset
	}
}

// readOffsets sends call, and has read add the offsets of its response.
func readOffsets(ctx context.Context, tc *transport.Client, group string, call transport.Call, read func(*offsets, kmsg.Response)) (o offsets) {
	ctx, cancel := context.WithTimeout(ctx, trimTimeout)
	defer cancel()
	switch res := tc.Lookup().Do(ctx, call); {
	case errors.Is(res.Err, kerr.GroupIDNotFound): // it is new, or of the other kind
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

// committedOffsets returns those of a consumer group. They do not include those of an open transaction.
func committedOffsets(ctx context.Context, tc *transport.Client, group string) offsets {
	return readOffsets(ctx, tc, group, transport.Call{
		Target:     transport.GroupCoordinator(group),
		MaxVersion: 7, // later ones have another layout
		New:        func() kmsg.Request { return request.OffsetFetch(group) },
		Code:       func(r kmsg.Response) (int16, string) { return r.(*kmsg.OffsetFetchResponse).ErrorCode, "" },
	}, func(o *offsets, r kmsg.Response) {
		for _, t := range r.(*kmsg.OffsetFetchResponse).Topics {
			for _, p := range t.Partitions {
				o.add(t.Topic, p.Partition, p.Offset, p.ErrorCode)
			}
		}
	})
}

// startOffsets returns those of a share group.
func startOffsets(ctx context.Context, tc *transport.Client, group string) offsets {
	return readOffsets(ctx, tc, group, query.ShareGroupOffsetsCall(group), func(o *offsets, r kmsg.Response) {
		for _, t := range r.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0].Topics {
			for _, p := range t.Partitions {
				o.add(t.Topic, p.Partition, p.StartOffset, p.ErrorCode)
			}
		}
	})
}

// anyOffsets returns those of a group whose kind is unknown. A name belongs to only one kind.
func anyOffsets(ctx context.Context, tc *transport.Client, group string) offsets {
	if o := committedOffsets(ctx, tc, group); len(o.below) > 0 || o.err != nil {
		return o
	}
	if o := startOffsets(ctx, tc, group); !errors.Is(o.err, kerr.UnsupportedVersion) {
		return o
	}
	return offsets{} // the cluster has no share groups
}
