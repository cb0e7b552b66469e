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

const (
	// outageWait is how long a request takes if the coordinator has used all of its retries: 31 s, less their jitter.
	outageWait = 24 * time.Second
	// groupsPerRequestInOutage limits the coordinator's work for one request, so that it fits into requestTimeout.
	groupsPerRequestInOutage = 25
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
	// The new client gives up just after the request's context. At the same moment, it could still send a retry.
	// Much later, the next request would wait behind the silent one on its connection.
	patient, err := kgo.NewClient(append(slices.Clip(s.cl.Opts()), kgo.RequestTimeoutOverhead(requestTimeout+time.Second))...)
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

// queryInTurn queries the offsets of one coordinator's share groups.
//
// While a leader or a share coordinator is unreachable, each affected request waits for all of the coordinator's
// retries, and then succeeds. So after such a wait, the next request has many groups, which share theirs.
func (s *groupSearch) queryInTurn(ctx context.Context, cl *kgo.Client, groups []*group) (failed error) {
	q := groupQuery{request: shareOffsetsRequest, read: readShareOffsets, field: committedOf}
	perRequest := 1
	for len(groups) > 0 {
		batch := make(groupBatch)
		for _, g := range groups[:min(perRequest, len(groups))] {
			batch[g.name] = g
		}
		groups = groups[len(batch):]

		began := time.Now()
		failed = cmp.Or(failed, s.query(ctx, cl, q, batch))
		perRequest = 1
		if time.Since(began) >= outageWait {
			perRequest = groupsPerRequestInOutage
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
