package abortstall

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Partition is a partition of a topic.
type Partition struct {
	Topic   string
	TopicID [16]byte
	Index   int32
}

// Place is where an offset lies for the leader of a share partition.
type Place uint8

// The places, in the order of their offsets.
const (
	Unknown  Place = iota // the leader has responded with another error
	Passed                // below the start offset
	InWindow              // at or above the start offset, and either acquired or with nothing acquired before it
	Beyond                // above all acquired offsets
)

// Probe is a share session that never acquires a record. It releases offsets that it does not hold, which changes
// nothing, and the leader's response shows where they lie. It has a member ID and a connection of its own,
// because a broker allows one session for each of those.
type Probe struct {
	lane      *transport.Lane
	closeLane func()
	leader    int32
	group     string
	memberID  string
	epoch     int32
}

// loadTime is how long a leader may take to load the state of a share partition.
const loadTime = 5 * time.Second

// Open opens a probe at a leader. The leader knows a share partition only once somebody has fetched from it, so
// a caller that is not a member names the partitions to load.
func Open(ctx context.Context, tc *transport.Client, group string, leader int32, load ...Partition) (*Probe, error) {
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	p := &Probe{leader: leader, group: group, memberID: base64.RawURLEncoding.EncodeToString(id[:])}
	p.lane, p.closeLane = tc.ShareLane()
	req := kmsg.NewPtrShareFetchRequest()
	req.GroupID, req.MemberID = &p.group, &p.memberID
	req.MinBytes, req.MaxBytes = 1, 1
	if len(load) > 0 {
		req.MaxRecords = -1 // acquires nothing; with 0, the leader would not even load the partitions
		req.MaxWaitMillis = int32(loadTime.Milliseconds())
	}
	for _, part := range load {
		req.Topics = append(req.Topics, kmsg.ShareFetchRequestTopic{
			TopicID: part.TopicID, Partitions: []kmsg.ShareFetchRequestTopicPartition{{Partition: part.Index}},
		})
	}
	if _, err := p.send(ctx, req, func(r kmsg.Response) int16 { return r.(*kmsg.ShareFetchResponse).ErrorCode }); err != nil {
		p.Close()
		return nil, err
	}
	return p, nil
}

// Close closes the probe's connection, which ends its session.
func (p *Probe) Close() { p.closeLane() }

func (p *Probe) send(ctx context.Context, req kmsg.Request, code func(kmsg.Response) int16) (kmsg.Response, error) {
	res := p.lane.Do(ctx, transport.Call{
		Target:     transport.Node(p.leader),
		MinVersion: 1,
		New:        func() kmsg.Request { return req },
		Code:       func(r kmsg.Response) (int16, string) { return code(r), "" },
		StopIf:     func(transport.Result) bool { return true }, // a retry would need another epoch
	})
	p.epoch++
	return res.Resp, transport.DeniedGroup(res.Err, kmsg.ACLOperationRead, p.group)
}

// Locate returns the place of one offset in each partition.
func (p *Probe) Locate(ctx context.Context, offsets map[Partition]int64) (map[Partition]Place, error) {
	req := kmsg.NewPtrShareAcknowledgeRequest()
	req.GroupID, req.MemberID = &p.group, &p.memberID
	req.ShareSessionEpoch = p.epoch
	byTopic := make(map[[16]byte][]kmsg.ShareAcknowledgeRequestTopicPartition)
	names := make(map[[16]byte]string)
	for part, offset := range offsets {
		release := kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{
			FirstOffset: offset, LastOffset: offset, AcknowledgeTypes: []int8{int8(kgo.AckRelease)},
		}
		names[part.TopicID] = part.Topic
		byTopic[part.TopicID] = append(byTopic[part.TopicID], kmsg.ShareAcknowledgeRequestTopicPartition{
			Partition: part.Index, AcknowledgementBatches: []kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{release},
		})
	}
	for id, partitions := range byTopic {
		req.Topics = append(req.Topics, kmsg.ShareAcknowledgeRequestTopic{TopicID: id, Partitions: partitions})
	}
	resp, err := p.send(ctx, req, func(r kmsg.Response) int16 { return r.(*kmsg.ShareAcknowledgeResponse).ErrorCode })
	if err != nil {
		return nil, err
	}
	places := make(map[Partition]Place, len(offsets))
	for _, rt := range resp.(*kmsg.ShareAcknowledgeResponse).Topics {
		for _, rp := range rt.Partitions {
			places[Partition{names[rt.TopicID], rt.TopicID, rp.Partition}] = placeOf(rp.ErrorCode)
		}
	}
	return places, nil
}

func placeOf(code int16) Place {
	switch code {
	case 0:
		return Passed
	case kerr.InvalidRecordState.Code:
		return InWindow
	case kerr.InvalidRequest.Code:
		return Beyond
	}
	return Unknown
}

// Starts returns the start offsets of partitions, given an offset that each is likely to have. It leaves out the
// partitions for which the leader responds with an error. The leader has confirmed that it has passed the offset
// before each result, so a start offset that moves meanwhile is never overestimated.
func (p *Probe) Starts(ctx context.Context, likely map[Partition]int64) (map[Partition]int64, error) {
	searches := make(map[Partition]*search, len(likely))
	for part, offset := range likely {
		searches[part] = &search{likely: offset, step: 1}
	}
	starts := make(map[Partition]int64, len(likely))
	for len(searches) > 0 {
		offsets := make(map[Partition]int64, len(searches))
		for part, s := range searches {
			offsets[part] = s.next()
		}
		places, err := p.Locate(ctx, offsets)
		if err != nil {
			return nil, err
		}
		for part, s := range searches {
			switch place := places[part]; {
			case place == Unknown:
				delete(searches, part)
			case s.isOver(place == Passed):
				starts[part] = s.passed
				delete(searches, part)
			}
		}
	}
	return starts, nil
}

// search finds a start offset by steps that double until one overshoots, and then halve.
type search struct {
	likely      int64 // the first step; 0 once it has been tried
	passed      int64 // all offsets below it are passed
	step        int64
	hasOvershot bool
}

// maxStep ends the doubling if a broker accepts any offset.
const maxStep = 1 << 60

// next returns the offset to locate.
func (s *search) next() int64 {
	if s.likely > 0 {
		return s.likely - 1
	}
	return s.passed + s.step - 1
}

// isOver takes the result for the next offset, and reports whether passed is the start offset.
func (s *search) isOver(isPassed bool) bool {
	if isPassed {
		s.passed = s.next() + 1
	}
	if s.likely > 0 {
		s.likely = 0
		return false
	}
	if !isPassed || s.step == maxStep {
		s.hasOvershot = true
	}
	if s.hasOvershot {
		s.step /= 2
	} else {
		s.step *= 2
	}
	return s.step == 0
}
