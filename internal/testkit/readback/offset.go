package readback

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// GroupOffset returns the offset that a group has committed for partition 0 of a topic, or
// -1 if there is none. If a transaction with offsets is being committed or aborted, it
// waits for the markers.
func GroupOffset(ctx context.Context, cl *kgo.Client, group, topic string) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, readTime)
	defer cancel()
	for {
		if isPending(ctx, cl, group, topic) {
			continue
		}
		offsets, err := kadm.NewClient(cl).FetchOffsets(kadm.RequireStable(ctx), group)
		if errors.Is(err, kerr.GroupIDNotFound) {
			return -1, nil
		}
		if err != nil {
			return 0, fmt.Errorf("reading the offsets of %s: %w", group, err)
		}
		o, ok := offsets.Lookup(topic, 0)
		switch {
		case !ok:
			return -1, nil
		case !errors.Is(o.Err, kerr.UnstableOffsetCommit):
			return o.At, o.Err
		}
	}
}

// isPending names the partition, because Kafka does not list one whose first offset waits for its marker.
func isPending(ctx context.Context, cl *kgo.Client, group, topic string) bool {
	req, g := kmsg.NewPtrOffsetFetchRequest(), kmsg.NewOffsetFetchRequestGroup()
	g.Group, g.Topics = group, []kmsg.OffsetFetchRequestGroupTopic{{Topic: topic, Partitions: []int32{0}}}
	req.RequireStable, req.Groups = true, append(req.Groups, g)
	resp, err := req.RequestWith(ctx, cl)
	if err != nil { // the caller's next request reports it
		return false
	}
	for _, rg := range resp.Groups {
		for _, rt := range rg.Topics {
			if len(rt.Partitions) > 0 && rt.Partitions[0].ErrorCode == kerr.UnstableOffsetCommit.Code {
				return true
			}
		}
	}
	return false
}
