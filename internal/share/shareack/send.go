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
	s := sending{txn: t, req: r, remaining: r.Acks, findLeadersBy: time.Now().Add(topicBound)}
	for attempt := 1; ; attempt++ {
		byLeader, err := s.leaders(ctx)
		if err != nil {
			s.fail(err, transport.ClassUnknown)
			return s.result
		}
		movedErr, staleErr := s.round(ctx, byLeader)
		if s.result.Err != nil || len(s.remaining) == 0 {
			return s.result
		}
		if staleErr != nil {
			s.renewEpoch(ctx, staleErr)
			if s.result.Err != nil {
				return s.result
			}
		}
		if movedErr == nil {
			continue
		}
		if err := s.refreshLeaders(ctx, attempt); err != nil {
			s.fail(canceledAfter(ctx, movedErr), transport.ClassRetriable)
			return s.result
		}
	}
}

// sending holds the state of one Send call.
type sending struct {
	txn           Txn
	req           *Request
	remaining     []Ack            // the acknowledgements that no leader has accepted yet
	findLeadersBy time.Time        // the deadline for finding new leaders
	renewals      int              // how often STALE_MEMBER_EPOCH has made Send look for a newer member epoch
	result        transport.Result // what Send returns; Sent, NoResponse and MayArrive accumulate over all rounds
}

// fail sets the error that Send returns.
func (s *sending) fail(err error, class transport.Class) {
	s.result.Err = err
	s.result.Class = class
}

// round sends one request to each leader, and leaves the acknowledgements to retry in s.remaining. It returns
// the reasons for a retry: a leader has moved, or the member epoch is stale. Any other error fails the Send.
func (s *sending) round(ctx context.Context, byLeader map[int32][]Ack) (movedErr, staleErr error) {
	nodes := slices.Collect(maps.Keys(byLeader))
	results := make([]transport.Result, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		if node < 0 {
			results[i] = transport.Result{Err: kerr.LeaderNotAvailable, Class: transport.ClassRefresh}
			continue
		}
		wg.Go(func() { results[i] = s.txn.Lane.Do(ctx, s.call(node, byLeader[node])) })
	}
	wg.Wait()
	s.remaining = nil
	for i, res := range results {
		s.result.AddAttemptsOf(res)
		if res.Err == nil {
			continue
		}
		acks := byLeader[nodes[i]]
		isCanceled := ctx.Err() != nil
		hasMoved := res.Class == transport.ClassRefresh
		mayFindLeader := !isCanceled && time.Now().Before(s.findLeadersBy)
		isStale := res.Code == kerr.StaleMemberEpoch.Code
		mayRenew := !isCanceled && s.req.NewerEpoch != nil && s.renewals < maxRenewals
		hasFinalErr := s.result.Err != nil && !s.result.Class.Retries()
		switch {
		case hasMoved && mayFindLeader:
			s.remaining = append(s.remaining, acks...)
			movedErr = res.Err
		case isStale && mayRenew:
			s.remaining = append(s.remaining, acks...)
			staleErr = res.Err
		case hasFinalErr: // keep the other leader's error, which no retry can fix
		default:
			err := res.Err
			if hasMoved && isCanceled {
				err = canceledAfter(ctx, err)
			}
			s.fail(err, res.Class)
			s.result.Code = res.Code
		}
	}
	return movedErr, staleErr
}

// renewEpoch waits for a newer member epoch, and puts it in the request. If there is none, it fails the Send.
func (s *sending) renewEpoch(ctx context.Context, staleErr error) {
	s.renewals++
	epoch := s.req.NewerEpoch(ctx, s.req.MemberEpoch)
	hasNewEpoch := epoch > 0 && epoch != s.req.MemberEpoch
	switch {
	case ctx.Err() != nil:
		s.fail(canceledAfter(ctx, staleErr), transport.ClassRetriable)
	case hasNewEpoch:
		s.req.MemberEpoch = epoch
	default:
		s.fail(staleErr, transport.ClassAbortable)
		s.result.Code = kerr.StaleMemberEpoch.Code
	}
}

// canceledAfter wraps the cause of ctx and the last error from a leader.
func canceledAfter(ctx context.Context, last error) error {
	return fmt.Errorf("%w; last attempt: %w", context.Cause(ctx), last)
}

// call builds the request for one leader. Its result has the worst error code of any partition.
func (s *sending) call(node int32, acks []Ack) transport.Call {
	topics := requestTopics(acks)
	requested := 0
	for _, rt := range topics {
		requested += len(rt.Partitions)
	}
	return transport.Call{
		Target: transport.Node(node),
		New: func() kmsg.Request {
			req := wire.NewTxnShareAcknowledgeRequest()
			req.ApiKey = s.txn.Client.DraftKey("TxnShareAcknowledge")
			req.TransactionalID = s.txn.TransactionalID
			req.GroupID = s.req.Group
			req.ProducerID = s.txn.ProducerID
			req.ProducerEpoch = s.txn.ProducerEpoch
			req.MemberID = s.req.MemberID
			req.MemberEpoch = s.req.MemberEpoch
			req.Topics = topics
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			resp := r.(*wire.TxnShareAcknowledgeResponse)
			code := resp.ErrorCode
			message := transport.Text(resp.ErrorMessage)
			returned := 0
			for _, rt := range resp.Topics {
				returned += len(rt.Partitions)
				for _, rp := range rt.Partitions {
					worse := transport.WorseCode(wire.TxnShareAcknowledgeKey, code, rp.ErrorCode)
					if worse != code {
						code = worse
						message = transport.Text(rp.ErrorMessage)
					}
				}
			}
			return transport.CheckComplete(code, message, returned, requested)
		},
	}
}

// requestTopics groups acknowledgements by topic and partition.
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
	for _, a := range s.remaining {
		leader := int32(-1)
		info := known[a.TopicID]
		if info == nil {
			var err error
			info, err = s.txn.Client.Topic(ctx, s.req.Topics[a.TopicID])
			if err != nil {
				return nil, err
			}
			known[a.TopicID] = info
		}
		isSameTopic := info.Err == nil && info.ID == a.TopicID // neither deleted nor recreated
		if isSameTopic && int(a.Partition) < len(info.Partitions) {
			leader = info.Partitions[a.Partition].Leader
		}
		by[leader] = append(by[leader], a)
	}
	return by, nil
}

// nameTopics resolves the names of topics that the caller knows only by ID.
func (s *sending) nameTopics(ctx context.Context) error {
	var unknown [][16]byte
	for _, a := range s.req.Acks {
		if s.req.Topics[a.TopicID] == "" && !slices.Contains(unknown, a.TopicID) {
			unknown = append(unknown, a.TopicID)
		}
	}
	if len(unknown) == 0 {
		return nil
	}
	names, err := s.txn.Client.TopicNames(ctx, unknown)
	if err != nil {
		return err
	}
	if s.req.Topics == nil {
		s.req.Topics = make(map[[16]byte]string)
	}
	for _, id := range unknown {
		if names[id] == "" {
			return fmt.Errorf("topic ID %x: %w", id, kerr.UnknownTopicID)
		}
		s.req.Topics[id] = names[id]
	}
	return nil
}

// refreshLeaders refreshes the metadata and backs off.
func (s *sending) refreshLeaders(ctx context.Context, attempt int) error {
	for _, name := range s.req.Topics {
		select {
		case <-s.txn.Client.RefreshTopics(name):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	wait.Doubling(20*time.Millisecond, time.Second).Sleep(ctx, attempt)
	return context.Cause(ctx)
}
