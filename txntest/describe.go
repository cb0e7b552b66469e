package txntest

import (
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// handleDescribeTransactions queries kfake, so that the client's ACLs apply,
// and fills in the state that kfake does not track.
func handleDescribeTransactions(c *conn, r *request) (kmsg.Response, action) {
	kresp, err := c.call(r.req)
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.DescribeTransactionsResponse)
	for i := range resp.TransactionStates {
		s := &resp.TransactionStates[i]
		if s.ErrorCode == kerr.TransactionalIDAuthorizationFailed.Code {
			continue
		}
		t, code := c.takeHere(s.TransactionalID)
		if t == nil && code == 0 {
			return nil, hangup
		}
		if t == nil {
			*s = kmsg.NewDescribeTransactionsResponseTransactionState()
			s.TransactionalID, s.ErrorCode = r.req.(*kmsg.DescribeTransactionsRequest).TransactionalIDs[i], code
			continue
		}
		if s.ErrorCode == kerr.NotCoordinator.Code { // kfake coordinates elsewhere
			err = c.describeAtHome(t, s)
		}
		if s.ErrorCode == 0 {
			t.describe(s)
		}
		t.release()
		if err == nil {
			err = c.hideTopics(s)
		}
		if err != nil {
			return nil, hangup
		}
	}
	return resp, respond
}

// hideTopics removes the topics that the client may not describe from a description.
// Like Kafka it returns no error for them.
func (c *conn) hideTopics(s *kmsg.DescribeTransactionsResponseTransactionState) error {
	if len(s.Topics) == 0 {
		return nil
	}
	req := kmsg.NewPtrMetadataRequest()
	req.Version = min(9, c.cluster.kfakeKeys[req.Key()].MaxVersion)
	for _, topic := range s.Topics {
		t := kmsg.NewMetadataRequestTopic()
		t.Topic = kmsg.StringPtr(topic.Topic)
		req.Topics = append(req.Topics, t)
	}
	kresp, err := c.call(req)
	if err != nil {
		return err
	}
	denied := make(map[string]bool)
	for _, t := range kresp.(*kmsg.MetadataResponse).Topics {
		if t.Topic != nil && t.ErrorCode == kerr.TopicAuthorizationFailed.Code {
			denied[*t.Topic] = true
		}
	}
	s.Topics = slices.DeleteFunc(slices.Clone(s.Topics), func(t kmsg.DescribeTransactionsResponseTransactionStateTopic) bool { return denied[t.Topic] })
	return nil
}

func (c *conn) describeAtHome(t *transaction, s *kmsg.DescribeTransactionsResponseTransactionState) error {
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{t.id}
	resp, err := c.callNode(t.kfakeNode, req)
	if err == nil {
		if states := resp.(*kmsg.DescribeTransactionsResponse).TransactionStates; len(states) == 1 {
			*s = states[0]
		}
	}
	return err
}

// describe overlays t's state on kfake's description.
func (t *transaction) describe(s *kmsg.DescribeTransactionsResponseTransactionState) {
	s.State = t.state.String()
	s.ProducerID, s.ProducerEpoch = t.owner.id, t.owner.epoch
	s.TimeoutMillis = t.timeoutMillis()
	s.StartTimestamp = -1
	if !t.started.IsZero() { // also set for a completed transaction
		s.StartTimestamp = t.started.UnixMilli()
	}
	if t.outdated {
		s.Topics = t.topics
	}
	if t.state != stateOngoing && !t.preparing() {
		s.Topics = nil
		return
	}
	for _, topic := range slices.Sorted(maps.Keys(t.partitions)) {
		st := kmsg.NewDescribeTransactionsResponseTransactionStateTopic()
		st.Topic = topic
		st.Partitions = slices.Sorted(maps.Keys(t.partitions[topic]))
		s.Topics = append(s.Topics, st)
	}
}

// handleListTransactions lists the IDs that the node coordinates. kfake lists
// all IDs on every node. States and durations come from the proxy.
func handleListTransactions(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.ListTransactionsRequest)
	states, longer := req.StateFilters, time.Duration(req.DurationFilterMillis)*time.Millisecond
	req.StateFilters, req.DurationFilterMillis = nil, -1 // kfake's states and durations differ from the proxy's
	kresp, err := c.call(req)
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.ListTransactionsResponse)
	all := resp.TransactionStates
	resp.TransactionStates = nil
	for _, s := range all {
		if s.TransactionalID == ownTransactionalID {
			continue
		}
		t := c.cluster.txns.take(s.TransactionalID)
		if t == nil {
			return nil, hangup
		}
		wanted := c.cluster.txns.nodeOf(t) == c.node.id && (longer < 0 || t.runningFor(c.cluster.clock.now()) > longer)
		s.TransactionState, s.ProducerID = t.state.String(), t.owner.id
		t.release()
		wanted = wanted && (len(states) == 0 || slices.Contains(states, s.TransactionState))
		if len(req.ProducerIDFilters) > 0 && !slices.Contains(req.ProducerIDFilters, s.ProducerID) {
			wanted = false
		}
		if wanted {
			resp.TransactionStates = append(resp.TransactionStates, s)
		}
	}
	for _, name := range states {
		if !knownState(name) {
			resp.UnknownStateFilters = append(resp.UnknownStateFilters, name)
		}
	}
	return resp, respond
}

// runningFor returns how long the transaction has been running, or -1 if it is complete.
func (t *transaction) runningFor(now time.Time) time.Duration {
	if t.state != stateOngoing && !t.preparing() {
		return -1
	}
	return now.Sub(t.started)
}

func knownState(name string) bool {
	for s := stateEmpty; s <= stateCompleteAbort; s++ {
		if s.String() == name {
			return true
		}
	}
	return slices.Contains([]string{"Dead", "PrepareEpochFence"}, name)
}
