package shareconsumer

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/query"
)

// searchRole decides which topics a member searches for dropped records. It belongs to the finder's goroutine.
//
// A topic is searched by the member that is assigned its partition 0. If several are, the one with the lowest
// member ID searches. The cost of the searches therefore does not grow with the group, and a dropped record is
// normally found once. If two members search for a moment, only one of their claims on a record commits.
type searchRole struct {
	proto *protocol

	epoch      int32             // the member's epoch, which every change of the group changes
	epochSince time.Time         // when topics first saw that epoch
	ceded      map[[16]byte]bool // the topics that another member searches in that epoch
}

// catchUpTime is how long a live member may take to get a new epoch: two of Kafka's default heartbeat intervals.
const catchUpTime = 10 * time.Second

// topics returns those of the candidates that the member searches now. It sends a request only if there may be one.
func (sr *searchRole) topics(ctx context.Context, candidates []string) []string {
	pr := sr.proto
	pr.mu.Lock()
	if pr.epoch != sr.epoch {
		sr.epoch = pr.epoch
		sr.epochSince = time.Now()
		sr.ceded = make(map[[16]byte]bool)
	}
	own := make(map[[16]byte]string)
	for _, topic := range candidates {
		t := pr.tc.CachedTopic(topic)
		if t != nil && pr.assignment[partitionKey{t.ID, 0}] && !sr.ceded[t.ID] {
			own[t.ID] = topic
		}
	}
	pr.mu.Unlock()
	if len(own) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, query.CheckTimeout)
	defer cancel()
	members, _ := query.ShareGroupMembers(ctx, pr.tc, pr.group) // a search too many is better than none
	for _, m := range members {
		// A member with an older epoch may be about to lose the partition, and is probably dead after catchUpTime.
		isCurrent := m.MemberEpoch >= sr.epoch
		isAlive := isCurrent || time.Since(sr.epochSince) < catchUpTime
		comesFirst := isAlive && m.MemberID < pr.memberID
		for _, t := range m.Assignment.TopicPartitions {
			if comesFirst && slices.Contains(t.Partitions, 0) {
				sr.ceded[t.TopicID] = sr.ceded[t.TopicID] || isCurrent
				delete(own, t.TopicID)
			}
		}
	}
	return slices.Sorted(maps.Values(own))
}
