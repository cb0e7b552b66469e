package txntest

import (
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// fetchOrders makes a node serve the partitions of a fetch session (KIP-227) in the order of Kafka 3.0 and later. A new
// partition joins the end of the session, and one that gets records in an incremental response moves to the end.
//
// kfake instead begins with the partitions that the request lists. Those are the ones whose offsets the last response
// has advanced, so a few backlogs would fill every response until they end. The node therefore lists all partitions of
// the session in each request to kfake.
type fetchOrders struct {
	bySession sync.Map // fetchOrder by session ID; a stored order is never modified
}

// fetchOrder has the partitions of a session, in the order in which they are served.
type fetchOrder []sessionPartition

// sessionPartition is what the client last requested for a partition.
type sessionPartition struct {
	key     fetchKey
	request kmsg.FetchRequestTopicPartition
}

// fetchKey identifies a partition. It has the topic's name before Fetch v13, and its ID from then on.
type fetchKey struct {
	topic     string
	topicID   [16]byte
	partition int32
}

func usesFetchSession(req *kmsg.FetchRequest) bool { return req.Version >= 7 && req.SessionEpoch >= 0 }

func isIncremental(req *kmsg.FetchRequest) bool { return req.SessionEpoch > 0 }

// arrange makes req list all partitions of its session, and returns their order. Pass that to advance.
func (f *fetchOrders) arrange(req *kmsg.FetchRequest) fetchOrder {
	if !isIncremental(req) {
		f.bySession.Delete(req.SessionID) // a full request closes the session that it names
	}
	if !usesFetchSession(req) {
		return nil
	}
	stored, _ := f.bySession.Load(req.SessionID)
	order, _ := stored.(fetchOrder)
	order = order.updatedBy(req)
	req.Topics = order.topics()
	return order
}

// advance stores the order for the session's next request.
func (f *fetchOrders) advance(order fetchOrder, req *kmsg.FetchRequest, resp *kmsg.FetchResponse) {
	hasSession := resp.ErrorCode == 0 && resp.SessionID != 0
	if !hasSession {
		return
	}
	if isIncremental(req) {
		order = order.rotatedBy(resp)
	}
	f.bySession.Store(resp.SessionID, order)
}

// updatedBy returns a copy with the partitions that req adds or changes, and without those that it forgets.
func (o fetchOrder) updatedBy(req *kmsg.FetchRequest) fetchOrder {
	updated := slices.Clone(o)
	indexes := make(map[fetchKey]int, len(o))
	for i, p := range o {
		indexes[p.key] = i
	}
	for _, rt := range req.Topics {
		for _, rp := range rt.Partitions {
			key := fetchKey{rt.Topic, rt.TopicID, rp.Partition}
			if i, ok := indexes[key]; ok {
				updated[i].request = rp
				continue
			}
			indexes[key] = len(updated)
			updated = append(updated, sessionPartition{key, rp})
		}
	}
	isForgotten := make(map[fetchKey]bool)
	for _, rt := range req.ForgottenTopics {
		for _, partition := range rt.Partitions {
			isForgotten[fetchKey{rt.Topic, rt.TopicID, partition}] = true
		}
	}
	return slices.DeleteFunc(updated, func(p sessionPartition) bool { return isForgotten[p.key] })
}

// rotatedBy returns a copy in which the partitions that have records in resp come last.
func (o fetchOrder) rotatedBy(resp *kmsg.FetchResponse) fetchOrder {
	hasRecords := make(map[fetchKey]bool)
	for _, rt := range resp.Topics {
		for _, rp := range rt.Partitions {
			hasRecords[fetchKey{rt.Topic, rt.TopicID, rp.Partition}] = len(rp.RecordBatches) > 0
		}
	}
	waiting := make(fetchOrder, 0, len(o))
	var served fetchOrder
	for _, p := range o {
		if hasRecords[p.key] {
			served = append(served, p)
		} else {
			waiting = append(waiting, p)
		}
	}
	return append(waiting, served...)
}

// topics returns the partitions as a request lists them. A topic is repeated if its partitions are not adjacent.
func (o fetchOrder) topics() (topics []kmsg.FetchRequestTopic) {
	for i, p := range o {
		continuesTopic := i > 0 && o[i-1].key.topic == p.key.topic && o[i-1].key.topicID == p.key.topicID
		if !continuesTopic {
			topics = append(topics, kmsg.FetchRequestTopic{Topic: p.key.topic, TopicID: p.key.topicID})
		}
		last := &topics[len(topics)-1]
		last.Partitions = append(last.Partitions, p.request)
	}
	return topics
}
