package shareconsumer

import (
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// flight is one request in flight, with what is needed to understand its answer.
type flight struct {
	n   *node
	req kmsg.Request

	fetch       bool // it is a ShareFetch, not a ShareAcknowledge
	endsSession bool
	renews      bool // renewals are in it
	strict      bool // MaxRecordsStrict

	acks         map[*sharePartition][]ackRange // in the request, and without a result yet
	before       map[partitionKey]partitionBefore
	lockDuration time.Duration // of the group, as known when the request was built; 0: unknown

	startedAt time.Time
	maxWait   time.Duration // how long the broker may hold the request
	cancel    func()        // closes the connection; nil if the consumer must wait for the answer

	locksFrom time.Time // what the answer brings is locked since then
	decoded   map[partitionKey]*decodedPartition
}

// partitionBefore is a partition, and whether the share session had it before a fetch.
type partitionBefore struct {
	partition *sharePartition
	inSession bool
}

func (n *node) newFlight() *flight {
	return &flight{n: n, lockDuration: n.c.lockDuration, acks: make(map[*sharePartition][]ackRange)}
}

// take moves the acknowledgements of a partition that can go now into the request.
func (f *flight) take(p *sharePartition) {
	if acks := p.takeAcks(f.renews); len(acks) > 0 {
		f.acks[p] = acks
	}
}

// acknowledge makes f a ShareAcknowledge.
func (f *flight) acknowledge() *flight {
	n := f.n
	req := kmsg.NewPtrShareAcknowledgeRequest()
	req.GroupID, req.MemberID = &n.c.group, &n.c.memberID
	req.ShareSessionEpoch, req.IsRenewAck = n.session.epoch, f.renews
	if f.endsSession {
		req.ShareSessionEpoch = -1
	}
	for _, p := range n.partitions {
		f.take(p)
	}
	for topicID, partitions := range byTopic(maps.Keys(f.acks)) {
		rt := kmsg.NewShareAcknowledgeRequestTopic()
		rt.TopicID = topicID
		for _, p := range partitions {
			rp := kmsg.NewShareAcknowledgeRequestTopicPartition()
			rp.Partition = p.key.partition
			for _, a := range f.acks[p] {
				rp.AcknowledgementBatches = append(rp.AcknowledgementBatches, a.batch())
			}
			rt.Partitions = append(rt.Partitions, rp)
		}
		req.Topics = append(req.Topics, rt)
	}
	f.req = req
	return f
}

// fetchRecords makes f a ShareFetch. It carries acknowledgements, unless it begins a share
// session: brokers allow none in the first request.
func (f *flight) fetchRecords(now time.Time) *flight {
	f.buildFetch(now)
	f.maxWait = f.allowedWait(now)
	f.req.(*kmsg.ShareFetchRequest).MaxWaitMillis = int32(f.maxWait.Milliseconds())
	return f
}

// fetchNothing makes f the first request of a session that replaces another one. It asks for
// no records, so that the acknowledgements, which may not be in the first request, can follow
// at once. It names the partitions nevertheless. At the end of a session a broker releases
// the locks in the session's partitions only; in others they would last until they expire.
func (f *flight) fetchNothing(now time.Time) *flight {
	f.buildFetch(now)
	f.req.(*kmsg.ShareFetchRequest).MaxRecords = 0
	return f
}

func (f *flight) buildFetch(now time.Time) {
	n, c := f.n, f.n.c
	req := kmsg.NewPtrShareFetchRequest()
	req.GroupID, req.MemberID, req.ShareSessionEpoch = &c.group, &c.memberID, n.session.epoch
	req.MinBytes, req.MaxBytes = c.cfg.minBytes, c.cfg.maxBytes
	req.MaxRecords, req.BatchSize = c.pace.limit, c.pace.limit
	f.req, f.fetch, f.strict = req, true, c.cfg.strict
	if f.strict || c.cfg.prefersStrict || c.pace.isSlow() { // in version 1 the field is missing, and whole batches come
		req.ShareAcquireMode = 1
	}
	n.forgetExpired(now)

	// The session keeps its partitions: a fetch names those that are new, or have
	// acknowledgements, and those to be removed.
	var named, removed []*sharePartition
	f.before = make(map[partitionKey]partitionBefore, len(n.partitions))
	for key, p := range n.partitions {
		f.before[key] = partitionBefore{p, p.inSession}
		wasInSession := p.inSession && n.session.epoch > 0
		p.inSession = p.isFetchable(now)
		switch {
		case !p.inSession && wasInSession:
			removed = append(removed, p)
		case p.inSession:
			if n.session.epoch > 0 {
				f.take(p)
			}
			if !wasInSession || len(f.acks[p]) > 0 {
				named = append(named, p)
			}
		}
	}
	for topicID, partitions := range byTopic(slices.Values(named)) {
		rt := kmsg.NewShareFetchRequestTopic()
		rt.TopicID = topicID
		for _, p := range partitions {
			rp := kmsg.NewShareFetchRequestTopicPartition()
			rp.Partition, rp.PartitionMaxBytes = p.key.partition, c.cfg.maxBytes
			for _, a := range f.acks[p] {
				rp.AcknowledgementBatches = append(rp.AcknowledgementBatches, kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch(a.batch()))
			}
			rt.Partitions = append(rt.Partitions, rp)
		}
		req.Topics = append(req.Topics, rt)
	}
	for topicID, partitions := range byTopic(slices.Values(removed)) {
		ft := kmsg.NewShareFetchRequestForgottenTopicsData()
		ft.TopicID = topicID
		for _, p := range partitions {
			ft.Partitions = append(ft.Partitions, p.key.partition)
		}
		req.ForgottenTopicsData = append(req.ForgottenTopicsData, ft)
	}
}

func byTopic(partitions iter.Seq[*sharePartition]) map[[16]byte][]*sharePartition {
	topics := make(map[[16]byte][]*sharePartition)
	for p := range partitions {
		topics[p.key.topicID] = append(topics[p.key.topicID], p)
	}
	return topics
}

// maxWaitHolding is the longest that a broker may hold a fetch while records are held in
// the session: acknowledgements, renewals and Close wait behind the fetch.
const maxWaitHolding = 2 * time.Second

// allowedWait returns how long the broker may hold the fetch until there are records. Other
// requests to it wait as long, renewals among them. And the records that come in the end are
// locked since the fetch was sent, so little would be left of their locks.
func (f *flight) allowedWait(now time.Time) time.Duration {
	n := f.n
	if n.c.fetchingAhead {
		return 0 // nobody waits for it, and acknowledgements may soon wait behind it
	}
	const least = 10 * time.Millisecond
	wait := n.c.cfg.maxWait
	if n.c.lockDuration > 0 {
		wait = min(wait, max(n.c.lockDuration/4, least))
	}
	if len(f.acks) > 0 || len(n.session.acquisitions) > 0 || n.c.lockDuration == 0 || n.neededByTransaction() {
		wait = min(wait, maxWaitHolding)
	}
	for acq := range n.session.acquisitions {
		for i := range acq.recs {
			if r := &acq.recs[i]; r.stage != done && r.deadline.After(now) {
				wait = min(wait, max(r.deadline.Sub(now)/8, least))
				break // the others' locks end at about the same time
			}
		}
	}
	return wait
}
