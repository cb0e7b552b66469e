package shareack

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/wait"
)

// maxRenewals limits the retries after a stale member epoch.
const maxRenewals = 3

// topicBound limits leader discovery. The topic may have been deleted, so retrying until the
// caller's deadline could be futile.
const topicBound = 5 * time.Second

// Send sends TxnShareAcknowledge to every leader. It retries if a leader has
// changed or reports a stale member epoch. The request is idempotent.
func (r *Request) Send(ctx context.Context, t Txn) transport.Result {
	s := sending{t: t, r: r, left: r.Acks, until: time.Now().Add(topicBound)}
	for attempt := 1; ; attempt++ {
		byLeader, err := s.leaders(ctx)
		if err != nil {
			s.all.Err, s.all.Class = err, transport.ClassUnknown
			return s.all
		}
		moved, stale := s.round(ctx, byLeader)
		if s.all.Err != nil || len(s.left) == 0 {
			return s.all
		}
		if stale != nil && !s.renewEpoch(ctx, stale) {
			return s.all
		}
		if moved == nil {
			continue
		}
		if err := s.refreshLeaders(ctx, attempt); err != nil {
			s.all.Err, s.all.Class = canceledAfter(ctx, moved), transport.ClassRetriable
			return s.all
		}
	}
}

// sending holds the state of one Send call.
type sending struct {
	t        Txn
	r        *Request
	left     []Ack            // not yet accepted
	until    time.Time        // deadline for finding new leaders
	renewals int              // how often STALE_MEMBER_EPOCH has made it look for a newer member epoch
	all      transport.Result // Sent, NoResponse and MayArrive accumulate over all rounds
}

// round sends one request to each leader. moved and stale are the errors of the
// acknowledgements that must be retried.
func (s *sending) round(ctx context.Context, byLeader map[int32][]Ack) (moved, stale error) {
	nodes := slices.Collect(maps.Keys(byLeader))
	results := make([]transport.Result, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		if node < 0 {
			results[i] = transport.Result{Err: kerr.LeaderNotAvailable, Class: transport.ClassRefresh}
			continue
		}
		wg.Go(func() { results[i] = s.t.Lane.Do(ctx, s.call(node, byLeader[node])) })
	}
	wg.Wait()
	s.left = nil
	for i, res := range results {
		s.all.AddAttemptsOf(res)
		switch {
		case res.Err == nil:
		case res.Class == transport.ClassRefresh && ctx.Err() == nil && time.Now().Before(s.until):
			s.left, moved = append(s.left, byLeader[nodes[i]]...), res.Err
		case res.Code == kerr.StaleMemberEpoch.Code && s.r.NewerEpoch != nil && s.renewals < maxRenewals && ctx.Err() == nil:
			s.left, stale = append(s.left, byLeader[nodes[i]]...), res.Err
		case s.all.Err == nil || s.all.Class.Retries():
			s.all.Err, s.all.Class, s.all.Code = res.Err, res.Class, res.Code
			if res.Class == transport.ClassRefresh && ctx.Err() != nil {
				s.all.Err = canceledAfter(ctx, res.Err)
			}
		}
	}
	return moved, stale
}

// renewEpoch waits for a newer member epoch. It returns false if there is none.
func (s *sending) renewEpoch(ctx context.Context, stale error) bool {
	s.renewals++
	epoch := s.r.NewerEpoch(ctx, s.r.MemberEpoch)
	switch {
	case ctx.Err() != nil:
		s.all.Err, s.all.Class = canceledAfter(ctx, stale), transport.ClassRetriable
		return false
	case epoch == s.r.MemberEpoch, epoch <= 0:
		s.all.Err, s.all.Class, s.all.Code = stale, transport.ClassAbortable, kerr.StaleMemberEpoch.Code
		return false
	}
	s.r.MemberEpoch = epoch
	return true
}

// canceledAfter wraps the cause of ctx and the last error from a leader.
func canceledAfter(ctx context.Context, last error) error {
	return fmt.Errorf("%w; last attempt: %w", context.Cause(ctx), last)
}

func (s *sending) call(node int32, acks []Ack) transport.Call {
	topics, requested := requestTopics(acks), 0
	for _, rt := range topics {
		requested += len(rt.Partitions)
	}
	return transport.Call{
		Target: transport.Node(node),
		New: func() kmsg.Request {
			req := wire.NewTxnShareAcknowledgeRequest()
			req.ApiKey = s.t.Client.DraftKey("TxnShareAcknowledge")
			req.TransactionalID, req.GroupID = s.t.TransactionalID, s.r.Group
			req.ProducerID, req.ProducerEpoch = s.t.ProducerID, s.t.ProducerEpoch
			req.MemberID, req.MemberEpoch = s.r.MemberID, s.r.MemberEpoch
			req.Topics = topics
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			resp := r.(*wire.TxnShareAcknowledgeResponse)
			code, message := resp.ErrorCode, transport.Text(resp.ErrorMessage)
			returned := 0
			for _, rt := range resp.Topics {
				returned += len(rt.Partitions)
				for _, rp := range rt.Partitions {
					if w := transport.WorseCode(wire.TxnShareAcknowledgeKey, code, rp.ErrorCode); w != code {
						code, message = w, transport.Text(rp.ErrorMessage)
					}
				}
			}
			return transport.CheckComplete(code, message, returned, requested)
		},
	}
}

func requestTopics(acks []Ack) []kmsg.ShareAcknowledgeRequestTopic {
	var topics []kmsg.ShareAcknowledgeRequestTopic
	for _, a := range acks {
		i := slices.IndexFunc(topics, func(t kmsg.ShareAcknowledgeRequestTopic) bool { return t.TopicID == a.TopicID })
		if i < 0 {
			i = len(topics)
			topics = append(topics, kmsg.ShareAcknowledgeRequestTopic{TopicID: a.TopicID})
		}
		parts := &topics[i].Partitions
		j := slices.IndexFunc(*parts, func(p kmsg.ShareAcknowledgeRequestTopicPartition) bool { return p.Partition == a.Partition })
		if j < 0 {
			j = len(*parts)
			*parts = append(*parts, kmsg.ShareAcknowledgeRequestTopicPartition{Partition: a.Partition})
		}
		(*parts)[j].AcknowledgementBatches = append((*parts)[j].AcknowledgementBatches, kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{
			FirstOffset: a.First, LastOffset: a.Last, AcknowledgeTypes: []int8{int8(a.Status)},
		})
	}
	return topics
}

// leaders groups the remaining acknowledgements by partition leader, using -1 for partitions
// without one.
func (s *sending) leaders(ctx context.Context) (map[int32][]Ack, error) {
	if err := s.nameTopics(ctx); err != nil {
		return nil, err
	}
	by := make(map[int32][]Ack)
	known := make(map[[16]byte]*transport.Topic) // avoids reloading a deleted topic on every lookup
	for _, a := range s.left {
		leader := int32(-1)
		info := known[a.TopicID]
		if info == nil {
			var err error
			if info, err = s.t.Client.Topic(ctx, s.r.Topics[a.TopicID]); err != nil {
				return nil, err
			}
			known[a.TopicID] = info
		}
		if info.Err == nil && info.ID == a.TopicID && int(a.Partition) < len(info.Partitions) {
			leader = info.Partitions[a.Partition].Leader
		}
		by[leader] = append(by[leader], a)
	}
	return by, nil
}

// nameTopics resolves the names of topics that the caller knows only by ID.
func (s *sending) nameTopics(ctx context.Context) error {
	var unknown [][16]byte
	for _, a := range s.r.Acks {
		if s.r.Topics[a.TopicID] == "" && !slices.Contains(unknown, a.TopicID) {
			unknown = append(unknown, a.TopicID)
		}
	}
	if len(unknown) == 0 {
		return nil
	}
	names, err := s.t.Client.TopicNames(ctx, unknown)
	if err != nil {
		return err
	}
	if s.r.Topics == nil {
		s.r.Topics = make(map[[16]byte]string)
	}
	for _, id := range unknown {
		if names[id] == "" {
			return fmt.Errorf("topic ID %x: %w", id, kerr.UnknownTopicID)
		}
		s.r.Topics[id] = names[id]
	}
	return nil
}

// refreshLeaders refreshes the metadata and backs off.
func (s *sending) refreshLeaders(ctx context.Context, attempt int) error {
	for _, name := range s.r.Topics {
		select {
		case <-s.t.Client.RefreshTopics(name):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	wait.Doubling(20*time.Millisecond, time.Second).Sleep(ctx, attempt)
	return context.Cause(ctx)
}
