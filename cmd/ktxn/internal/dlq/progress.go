package dlq

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/coordquery"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/offsetmeta"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/share/claimlog"
)

const defaultClaimLog = "ktxn-claims"

// progress is what a group's offsets show about one partition.
type progress struct {
	next     int64             // the group has consumed every offset below it
	finished []scheduler.Range // the group has also consumed the offsets in these ranges
	// provenFrom is the first offset from which the group cannot have consumed anything else. doubt says why
	// the offsets between next and it are uncertain.
	provenFrom int64
	doubt      string
}

func (p progress) hasConsumed(offset int64) bool {
	return offset < p.next || slices.ContainsFunc(p.finished, func(r scheduler.Range) bool { return r.From <= offset && offset < r.To })
}

// readProgress returns a group's progress in a topic, by partition.
// It omits the partitions in which the group has no offset.
func readProgress(ctx context.Context, cl *kgo.Client, tc *transport.Client, g group, topic string) (map[int32]progress, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	found, err := coordquery.Retry(ctx, func() (map[int32]progress, error) {
		if g.kind == kindShare {
			return shareProgress(ctx, kadm.NewClient(cl), tc, g.name, topic)
		}
		return consumerProgress(ctx, kadm.NewClient(cl), g.name, topic)
	})
	switch {
	case errors.Is(err, kerr.UnstableOffsetCommit):
		return nil, fmt.Errorf("an open transaction holds offsets of group %q; run the command again once it has ended", g.name)
	case err != nil && !errors.Is(err, kerr.GroupIDNotFound):
		return nil, fmt.Errorf("reading the offsets of group %q: %w", g.name, transport.DeniedGroup(err, kmsg.ACLOperationDescribe, g.name))
	}
	return found, nil
}

// consumerProgress returns a consumer group's progress in a topic.
// It requires stable offsets, because a stopped member's last transaction may still commit.
func consumerProgress(ctx context.Context, adm *kadm.Client, group, topic string) (map[int32]progress, error) {
	offsets, err := adm.FetchOffsets(kadm.RequireStable(ctx), group)
	if err != nil {
		return nil, err
	}
	found := make(map[int32]progress)
	for partition, o := range offsets[topic] {
		if o.Err != nil {
			return nil, o.Err
		}
		if o.At < 0 {
			continue
		}
		metadata, err := offsetmeta.Decode(o.Metadata)
		p := progress{next: o.At, finished: metadata.Finished.Ranges}
		if err != nil {
			p.provenFrom = math.MaxInt64
			p.doubt = err.Error()
		}
		found[partition] = p
	}
	return found, nil
}

// shareProgress returns a share group's progress in a topic.
// It needs the claim log for a proof. Members finish records in any order, and brokers store the
// start offset with a delay, so a group may have processed any record above that offset.
func shareProgress(ctx context.Context, adm *kadm.Client, tc *transport.Client, group, topic string) (map[int32]progress, error) {
	described, err := adm.DescribeShareGroupOffsets(ctx, group)
	if err == nil {
		err = described[group].Err
	}
	if err != nil {
		return nil, err
	}
	claimed, doubt := readClaims(ctx, tc, group)
	found := make(map[int32]progress)
	for partition, o := range described[group].Offsets[topic] {
		if o.Err != nil {
			return nil, o.Err
		}
		if o.StartOffset < 0 {
			continue
		}
		found[partition] = claimedProgress(o, claimed, doubt)
	}
	return found, nil
}

func claimedProgress(o kadm.ShareOffset, claimed []claimlog.PartitionStatus, doubt string) progress {
	p := progress{next: o.StartOffset, provenFrom: math.MaxInt64, doubt: doubt}
	for _, c := range claimed {
		if c.Topic == o.Topic && c.Partition == o.Partition {
			p.next = max(p.next, c.DoneBelow)
			p.provenFrom = c.LastDone + 1
		}
	}
	return p
}

// readClaims returns a group's state in the default claim log, and why that may not decide about an offset.
func readClaims(ctx context.Context, tc *transport.Client, group string) (_ []claimlog.PartitionStatus, doubt string) {
	log, err := claimlog.Inspect(ctx, tc, defaultClaimLog, group)
	switch {
	case err != nil:
		return nil, err.Error()
	case log.Group == nil:
		return nil, "it is a share group without claims in " + defaultClaimLog
	case slices.ContainsFunc(log.Open, func(c claimlog.OpenClaim) bool { return c.Group == group }):
		return nil, "it has an open claim in " + defaultClaimLog
	}
	return log.Group.Partitions, "it has claimed later records"
}
