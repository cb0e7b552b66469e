package dlq

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/kafka/request"
)

// findShareOffsets finds the topics in which the share groups have offsets. It sends each coordinator one group
// at a time, because Kafka 4.2 to 4.4 take far longer for several:
//
//  1. To compute a group's lag, the coordinator sends ListOffsets to each leader, and allows one in flight.
//  2. A second ListOffsets for that leader must wait. It was stamped by the wrong clock, so it counts as expired.
//  3. The coordinator retries it after 1 s, then 2 s, and so on for 31 s. Most retries collide again.
//
// A request that names a topic would skip the lag of the groups that do not read it. But it reports an
// unavailable share coordinator like a group without offsets, so a reader could be missed without an error.
func (s *groupSearch) findShareOffsets(ctx context.Context, all []group) error {
	// Other clients' requests cause such retries too. s.cl would give up after 10 s, and repeat the work.
	patient, err := kgo.NewClient(append(slices.Clip(s.cl.Opts()), kgo.RequestTimeoutOverhead(requestTimeout))...)
	if err != nil {
		return err
	}
	defer patient.Close()

	byCoordinator := make(map[int32][]*group)
	for i := range all {
		if g := &all[i]; g.kind == kindShare {
			byCoordinator[g.coordinator] = append(byCoordinator[g.coordinator], g)
		}
	}
	var running errgroup.Group
	for _, groups := range byCoordinator {
		running.Go(func() error { return s.queryInTurn(ctx, patient, groups) })
	}
	return running.Wait()
}

// queryInTurn queries the offsets of one coordinator's share groups. One group's error does not hide the others.
// It stops once failed queries have taken requestTimeout in all, or an outage would be waited out for each group.
func (s *groupSearch) queryInTurn(ctx context.Context, cl *kgo.Client, groups []*group) (failed error) {
	q := groupQuery{request: shareOffsetsRequest, read: readShareOffsets, field: committedOf}
	var wasted time.Duration
	for _, g := range groups {
		began := time.Now()
		if err := s.query(ctx, cl, q, groupBatch{g.name: g}); err != nil {
			failed = cmp.Or(failed, err)
			wasted += time.Since(began)
		}
		if wasted >= requestTimeout {
			break
		}
	}
	return failed
}

func shareOffsetsRequest(names []string) kmsg.Request {
	return request.DescribeShareGroupOffsets(names...)
}

func readShareOffsets(resp kmsg.Response, found foundFunc) {
	for _, g := range resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups {
		var topics []string
		for _, t := range g.Topics {
			topics = append(topics, t.Topic)
		}
		found(g.GroupID, g.ErrorCode, topics)
	}
}
