package txntest

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// shareFetch is a ShareFetch that is being served.
type shareFetch struct {
	c    *conn
	g    *shareGroup
	s    *shareSession
	req  *kmsg.ShareFetchRequest
	resp *kmsg.ShareFetchResponse

	quota     *fetchQuota
	isNew     bool  // the session has not been added to the group yet
	nextEpoch int32 // the session's epoch, unless another request arrives before the response

	parts   []sharePart // the keys of results, in order
	results map[sharePart]*kmsg.ShareFetchResponseTopicPartition
}

// handleShareFetch acquires records for a member.
func handleShareFetch(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.ShareFetchRequest)
	f := &shareFetch{
		c: c, req: req, resp: req.ResponseKind().(*kmsg.ShareFetchResponse),
		results: make(map[sharePart]*kmsg.ShareFetchResponseTopicPartition), quota: c.fetchQuota(r),
	}
	req.MaxBytes = f.quota.maxBytes(req.MaxBytes)
	group, member, code := shareMember(req.GroupID, req.MemberID)
	if code == 0 {
		code = checkRenewal(req)
	}
	f.g = c.cluster.share.get(group)
	f.g.lock()
	defer f.g.unlock()
	if code == 0 {
		f.s, code = f.session(shareSessionKey{member, c.node.id})
	}
	if code != 0 { // a client without READ on the group must not learn of its sessions
		denied, err := storeProbe(c.call, group)
		if err != nil {
			return nil, hangup
		}
		if denied != 0 {
			code = denied
		}
		return f.fail(code)
	}
	f.resp.AcquisitionLockTimeoutMillis = int32(f.g.configured().lock.Milliseconds())
	code, err := f.acknowledge()
	switch {
	case err != nil:
		return nil, hangup
	case code != 0:
		return f.fail(code)
	case req.ShareSessionEpoch == -1:
		f.g.endSession(f.s)
		return f.done()
	case f.renews(): // it fetches nothing: see checkRenewal
		return f.done()
	}
	return f.fetch()
}

func (f *shareFetch) renews() bool { return f.req.Version >= 2 && f.req.IsRenewAck }

// checkRenewal returns an error code if a request that renews locks also fetches, which
// KIP-1222 forbids.
func checkRenewal(req *kmsg.ShareFetchRequest) int16 {
	if req.Version < 2 || !req.IsRenewAck {
		return 0
	}
	if req.MaxBytes != 0 || req.MinBytes != 0 || req.MaxRecords != 0 || req.MaxWaitMillis != 0 {
		return kerr.InvalidRequest.Code
	}
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			if len(p.AcknowledgementBatches) == 0 {
				return kerr.InvalidRequest.Code
			}
		}
	}
	return 0
}

// session returns the request's session, or a new one. acquire adds a new
// session to the group once kfake has authorized the fetch.
func (f *shareFetch) session(key shareSessionKey) (*shareSession, int16) {
	if f.req.ShareSessionEpoch != 0 {
		s, code := f.g.session(key, f.req.ShareSessionEpoch)
		if code == 0 && f.req.ShareSessionEpoch != -1 {
			s.nextEpoch()
			f.nextEpoch = s.epoch
			s.add(f.req.Topics)
			s.forget(f.req.ForgottenTopicsData)
		}
		return s, code
	}
	if len(acksOfFetch(f.req.Topics)) > 0 {
		return nil, kerr.InvalidRequest.Code
	}
	f.isNew = true
	s := newShareSession(key, f.c)
	s.nextEpoch()
	f.nextEpoch = s.epoch
	s.add(f.req.Topics)
	return s, 0
}

// acknowledge handles the acknowledgements in the request.
func (f *shareFetch) acknowledge() (code int16, err error) {
	all := acksOfFetch(f.req.Topics)
	if len(all) == 0 && f.req.ShareSessionEpoch != -1 {
		return 0, nil // kfake checks the client's ACLs when it fetches
	}
	results, code, err := f.g.acknowledge(f.c.call, f.s.member, maxAckType(f.req.Version, f.req.IsRenewAck), all)
	if err != nil || code != 0 {
		return code, err
	}
	for i, acks := range all {
		p := f.resultFor(acks.sharePart)
		if p.AcknowledgeErrorCode == 0 {
			p.AcknowledgeErrorCode, p.AcknowledgeErrorMessage = results[i].code, results[i].text
		}
	}
	return 0, nil
}

// fetch responds as soon as there are records, or after MaxWaitMillis.
func (f *shareFetch) fetch() (kmsg.Response, action) {
	timedOut := f.req.MaxWaitMillis <= 0 || f.req.MaxRecords <= 0 // no record could end the wait
	var timeout *time.Timer
	for {
		found, code, err := f.poll()
		switch {
		case err != nil:
			return nil, hangup
		case code != 0:
			return f.fail(code)
		case found || timedOut:
			return f.done()
		}
		if timeout == nil {
			timeout = time.NewTimer(time.Duration(f.req.MaxWaitMillis) * time.Millisecond)
			defer timeout.Stop()
		}
		timedOut = !f.wait(timeout.C)
		switch {
		case f.c.connected.Err() != nil:
			return nil, hangup
		case f.g.sessions[f.s.shareSessionKey] != f.s: // the session has ended, or another one has replaced it
			return f.resp, respond
		case f.s.epoch != f.nextEpoch: // the session has had another request
			return f.fail(kerr.InvalidShareSessionEpoch.Code)
		}
	}
}

// repollAfter is how long an idle session relies on being woken before it
// queries kfake again.
const repollAfter = 5 * time.Second

// poll calls acquire, unless the last attempt found nothing and the session has
// not been woken since.
func (f *shareFetch) poll() (found bool, code int16, err error) {
	s, sg := f.s, f.c.cluster.share
	if s.idle != nil && !s.idle.takeToken() && time.Since(s.polledAt) < repollAfter {
		return false, 0, nil
	}
	sg.waits.remove(s.idle)
	s.idle, s.polledAt = sg.addWait(f.g.name, s.parts), time.Now() // before acquire, to avoid a lost wakeup
	found, code, err = f.acquire()
	if found || code != 0 || err != nil {
		s.endIdle()
	}
	return found, code, err
}

// wait unlocks the group until there may be records. It returns false after the timeout.
func (f *shareFetch) wait(timeout <-chan time.Time) bool {
	w, fetches := f.s.idle, &f.c.cluster.share.waits.fetches
	f.g.unlock()
	defer f.g.lock()
	fetches.Add(1)
	defer fetches.Add(-1)
	select {
	case <-w.token:
		w.wake() // put the token back for poll
		return true
	case <-timeout:
	case <-f.c.connected.Done():
	case <-f.c.cluster.closing:
	}
	return false
}

// acquire acquires and locks records. found reports whether there is anything to return.
func (f *shareFetch) acquire() (found bool, code int16, err error) {
	if f.isNew && f.g.tooManySessions(f.s) {
		return false, kerr.ShareSessionLimitReached.Code, nil
	}
	parts, empty := f.s.parts, 0 // empty: partitions without records and errors
	if f.req.MaxRecords <= 0 {   // for kfake 0 means no limit
		parts, empty = nil, len(parts)
	}
	steps, stalled := f.steps(parts)
	empty += stalled
	cutRecords := f.acquireCut(parts)
	resp, err := f.runSteps(steps, int64(f.req.MaxRecords)-cutRecords)
	if err != nil || resp.ErrorCode != 0 {
		if err == nil {
			code = resp.ErrorCode
		}
		return false, code, err
	}
	if f.isNew {
		f.isNew = false
		f.g.addSession(f.s)
	}
	f.resp.NodeEndpoints = resp.NodeEndpoints
	for i := range resp.Topics {
		for j := range resp.Topics[i].Partitions {
			got := &resp.Topics[i].Partitions[j]
			part := sharePart{resp.Topics[i].TopicID, got.Partition}
			if got.ErrorCode == 0 && len(got.AcquiredRecords) == 0 {
				empty++
				continue
			}
			p := f.resultFor(part)
			p.ErrorCode, p.ErrorMessage = got.ErrorCode, got.ErrorMessage
			p.Records = f.c.cluster.cleaner.logOf(part).substitute(got.Records)
			p.AcquiredRecords = got.AcquiredRecords
			if name, ok := f.g.all.topicName(part.topic); ok {
				if err := f.c.cluster.markLogAppendTime(name, p.Records); err != nil {
					return false, 0, err
				}
			}
			switch got.ErrorCode {
			case 0:
				f.lockRecords(part, got)
				found = true
			case kerr.NotLeaderForPartition.Code:
				p.CurrentLeader = got.CurrentLeader
				found = true // so that the client learns of the new leader immediately
				f.g.apply(f.g.locks.handOver(got.CurrentLeader.LeaderID, func(p sharePart, node int32) bool { return p == part && node == f.c.node.id }))
			}
		}
	}
	if cutRecords > 0 {
		f.failEach(parts)
		return true, 0, nil
	}
	return found || empty == 0, 0, nil
}

// failEach fails the partitions of a fetch that has met a cut batch. The acquired records stay locked.
func (f *shareFetch) failEach(parts []sharePart) {
	for _, part := range parts {
		if p := f.resultFor(part); p.ErrorCode == 0 {
			p.ErrorCode = kerr.UnknownServerError.Code
			p.Records, p.AcquiredRecords = nil, nil
		}
	}
}

// lockRecords locks the records that kfake has acquired for the alias.
func (f *shareFetch) lockRecords(part sharePart, got *kmsg.ShareFetchResponseTopicPartition) {
	lock := shareLock{member: f.s.member, node: f.c.node.id, deadline: f.g.now().Add(f.g.configured().lock)}
	batches := splitBatches(got.Records)
	for _, r := range got.AcquiredRecords {
		lock.deliveries = r.DeliveryCount
		if r.DeliveryCount == 1 {
			lock.fetched = f.g.noteFirstDelivery(part, r, batches)
		}
		f.g.locks.acquire(part, r.FirstOffset, r.LastOffset, lock)
		f.g.ends[part] = max(f.g.ends[part], r.LastOffset+1)
	}
	f.g.expireAt(lock.deadline)
}

// resultFor returns a partition's entry in the response, creating it if needed.
func (f *shareFetch) resultFor(part sharePart) *kmsg.ShareFetchResponseTopicPartition {
	if p := f.results[part]; p != nil {
		return p
	}
	p := kmsg.NewShareFetchResponseTopicPartition()
	p.Partition = part.partition
	p.CurrentLeader.LeaderID, p.CurrentLeader.LeaderEpoch = -1, -1
	f.parts = append(f.parts, part)
	f.results[part] = &p
	return &p
}

// fail responds with an error code. The next request then has the same epoch as this one.
func (f *shareFetch) fail(code int16) (kmsg.Response, action) {
	if f.s != nil && f.s.epoch == f.nextEpoch {
		f.s.epoch = f.req.ShareSessionEpoch
	}
	f.resp.ErrorCode = code
	return f.resp, respond
}

// done builds the response. It includes the partitions with records,
// acknowledgements or errors, and each partition once after it was added to the
// session or had an error.
func (f *shareFetch) done() (kmsg.Response, action) {
	if f.req.ShareSessionEpoch != -1 && !f.renews() {
		for _, part := range f.s.parts {
			if f.s.mustInclude[part] {
				f.resultFor(part)
			}
		}
	}
	at := make(map[[16]byte]int)
	for _, part := range f.parts {
		i, ok := at[part.topic]
		if !ok {
			i = len(f.resp.Topics)
			at[part.topic] = i
			t := kmsg.NewShareFetchResponseTopic()
			t.TopicID = part.topic
			f.resp.Topics = append(f.resp.Topics, t)
		}
		p := f.results[part]
		f.resp.Topics[i].Partitions = append(f.resp.Topics[i].Partitions, *p)
		if _, ok := f.s.mustInclude[part]; ok {
			f.s.mustInclude[part] = p.ErrorCode != 0
		}
	}
	if millis := f.quota.charge(f.g.now(), f.resp); millis > 0 {
		f.throttle(millis)
	}
	return f.resp, respond
}

// throttle leaves only the results of acknowledgements in the response. The
// acquired records stay locked.
func (f *shareFetch) throttle(millis int32) {
	f.resp.ThrottleMillis, f.resp.Topics = millis, nil
	for _, acks := range acksOfFetch(f.req.Topics) {
		result := f.resultFor(acks.sharePart)
		p := kmsg.NewShareFetchResponseTopicPartition()
		p.Partition, p.AcknowledgeErrorCode, p.AcknowledgeErrorMessage = result.Partition, result.AcknowledgeErrorCode, result.AcknowledgeErrorMessage
		t := kmsg.NewShareFetchResponseTopic()
		t.TopicID, t.Partitions = acks.topic, append(t.Partitions, p)
		f.resp.Topics = append(f.resp.Topics, t)
	}
}
