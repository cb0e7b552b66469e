package txntest

import (
	"maps"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// shareWaits tracks the sessions whose last fetch found no records. They do not
// poll kfake; any request that may make records available wakes the affected
// sessions.
type shareWaits struct {
	n       atomic.Int32 // len(all)
	fetches atomic.Int32 // how many fetches are waiting now

	mu    sync.Mutex
	all   map[*shareWait]struct{}
	names map[[16]byte]string    // topic names by ID
	inTxn map[string]shareTopics // topics written in each open transaction, by transactional ID

	aborted shareTopics // topics written in any transaction that has aborted
}

// shareTopics is a set of topics, some known only by name or only by ID.
type shareTopics struct {
	ids   map[[16]byte]bool
	names map[string]bool
}

func newShareTopics() shareTopics {
	return shareTopics{ids: make(map[[16]byte]bool), names: make(map[string]bool)}
}

func (ts shareTopics) add(req *kmsg.ProduceRequest) {
	for i := range req.Topics {
		if t := &req.Topics[i]; t.Topic != "" {
			ts.names[t.Topic] = true
		} else {
			ts.ids[t.TopicID] = true
		}
	}
}

func (ts shareTopics) intersects(other shareTopics) bool {
	for id := range ts.ids {
		if other.ids[id] {
			return true
		}
	}
	for name := range ts.names {
		if other.names[name] {
			return true
		}
	}
	return false
}

// shareWait is a session in shareWaits.
type shareWait struct {
	group  string
	topics shareTopics   // the topics that it fetches
	token  chan struct{} // has a token once the session is woken
}

func (w *shareWait) wake() {
	select {
	case w.token <- struct{}{}:
	default:
	}
}

// takeToken reports whether the session was woken since the last call.
func (w *shareWait) takeToken() bool {
	select {
	case <-w.token:
		return true
	default:
		return false
	}
}

// addWait adds a session to shareWaits.
func (sg *shareGroups) addWait(group string, parts []sharePart) *shareWait {
	w := &shareWait{group: group, topics: newShareTopics(), token: make(chan struct{}, 1)}
	for _, p := range parts {
		if !w.topics.ids[p.topic] {
			w.topics.ids[p.topic] = true
			if name, ok := sg.topicName(p.topic); ok {
				w.topics.names[name] = true
			}
		}
	}
	ws := &sg.waits
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.all == nil {
		ws.all = make(map[*shareWait]struct{})
	}
	ws.all[w] = struct{}{}
	ws.n.Add(1)
	return w
}

func (ws *shareWaits) remove(w *shareWait) {
	if w == nil {
		return
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if _, ok := ws.all[w]; ok {
		delete(ws.all, w)
		ws.n.Add(-1)
	}
}

// wake wakes the sessions that match the predicate, or all if it is nil.
func (ws *shareWaits) wake(which func(*shareWait) bool) {
	if ws.n.Load() == 0 {
		return
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for w := range ws.all {
		if which == nil || which(w) {
			w.wake()
		}
	}
}

// served wakes the sessions for which a client's request may have made records
// available. It runs on the connection's goroutine before the response is sent.
// If noResponse is set, kfake may not have processed the request yet.
func (sg *shareGroups) served(c *conn, r *request, noResponse bool) {
	switch kmsg.Key(r.key) {
	case kmsg.AlterConfigs, kmsg.IncrementalAlterConfigs:
		sg.altered.Add(1)
		sg.waits.wake(nil)
	case kmsg.CreateTopics:
		sg.altered.Add(1)
	case kmsg.Produce:
		sg.produced(c, r, noResponse)
	case kmsg.DeleteTopics, kmsg.DeleteRecords, kmsg.DeleteGroups, kmsg.AlterShareGroupOffsets, kmsg.DeleteShareGroupOffsets,
		kmsg.CreateACLs, kmsg.DeleteACLs, kmsg.ElectLeaders, kmsg.AlterPartitionAssignments, kmsg.WriteTxnMarkers:
		sg.waits.wake(nil) // offsets, leaders or ACLs have changed
	}
}

// produced wakes the sessions that fetch the topics of a Produce, and records the topics
// until its transaction ends.
func (sg *shareGroups) produced(c *conn, r *request, noResponse bool) {
	req, ok := r.req.(*kmsg.ProduceRequest)
	anyWaits := sg.waits.n.Load() > 0
	if ok && req.TransactionID != nil {
		sg.waits.recordTopics(req)
	}
	if !anyWaits {
		return
	}
	if noResponse {
		// kfake serves a connection's requests in order, so a response to a later
		// request proves that it has processed this one.
		if _, err := c.call(kmsg.NewPtrApiVersionsRequest()); err != nil {
			return // kfake has closed the connection
		}
	}
	if !ok {
		req = kmsg.NewPtrProduceRequest()
		req.SetVersion(r.version)
		if req.ReadFrom(r.body) != nil {
			return
		}
	}
	topics := newShareTopics()
	topics.add(req)
	sg.waits.wake(func(w *shareWait) bool { return topics.intersects(w.topics) })
}

// recordTopics records the topics that a transaction has written to.
func (ws *shareWaits) recordTopics(req *kmsg.ProduceRequest) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.inTxn == nil {
		ws.inTxn = make(map[string]shareTopics)
	}
	topics, ok := ws.inTxn[*req.TransactionID]
	if !ok {
		topics = newShareTopics()
		ws.inTxn[*req.TransactionID] = topics
	}
	topics.add(req)
}

// transactionEnded wakes the sessions that fetch the topics of a transaction: the last
// stable offset has moved.
func (ws *shareWaits) transactionEnded(transactionalID string, isCommitted bool) {
	ws.mu.Lock()
	topics := ws.inTxn[transactionalID]
	delete(ws.inTxn, transactionalID)
	if !isCommitted {
		maps.Copy(ws.aborted.ids, topics.ids)
		maps.Copy(ws.aborted.names, topics.names)
	}
	ws.mu.Unlock()
	ws.wake(func(w *shareWait) bool { return topics.intersects(w.topics) })
}

// topicName returns the name of a topic.
func (sg *shareGroups) topicName(id [16]byte) (string, bool) {
	ws := &sg.waits
	ws.mu.Lock()
	name, ok := ws.names[id]
	ws.mu.Unlock()
	if ok {
		return name, true
	}
	t := kmsg.NewMetadataRequestTopic()
	t.TopicID = id
	return sg.lookupTopic(t, func(t kmsg.MetadataResponseTopic) bool { return t.TopicID == id })
}

// topicID returns the ID that a topic has now.
func (sg *shareGroups) topicID(name string) (id [16]byte, ok bool) {
	t := kmsg.NewMetadataRequestTopic()
	t.Topic = &name
	_, ok = sg.lookupTopic(t, func(t kmsg.MetadataResponseTopic) bool {
		if t.Topic == nil || *t.Topic != name {
			return false
		}
		id = t.TopicID
		return true
	})
	return id, ok
}

// lookupTopic fetches a topic's metadata from kfake and caches its name. The
// predicate selects the topic in the response.
func (sg *shareGroups) lookupTopic(t kmsg.MetadataRequestTopic, is func(kmsg.MetadataResponseTopic) bool) (string, bool) {
	req := kmsg.NewPtrMetadataRequest()
	req.Version = 12
	req.Topics = append(req.Topics, t)
	resp, err := sg.c.callKfake(req)
	if err != nil {
		return "", false
	}
	ws := &sg.waits
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, got := range resp.(*kmsg.MetadataResponse).Topics {
		if got.ErrorCode == 0 && got.Topic != nil && is(got) {
			if ws.names == nil {
				ws.names = make(map[[16]byte]string)
			}
			ws.names[got.TopicID] = *got.Topic
			return *got.Topic, true
		}
	}
	return "", false
}
