package txntest

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// maxPartitions limits the partitions per topic. kfake creates them in its
// single event loop, so a mistyped count would stall the cluster
// (TestTooManyPartitions).
const maxPartitions = 10_000

// byPartitions splits topics into those within maxPartitions and those above it.
func byPartitions[T any](topics []T, partitions func(T) int) (fit, large []T) {
	for _, t := range topics {
		if partitions(t) > maxPartitions {
			large = append(large, t)
		} else {
			fit = append(fit, t)
		}
	}
	return fit, large
}

// handleCreateTopics rejects topics with too many partitions. Any node accepts
// the request, as in Kafka, which forwards it to the controller. kfake alone
// would return NOT_CONTROLLER.
func handleCreateTopics(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.CreateTopicsRequest)
	for _, t := range req.Topics {
		for _, cfg := range t.Configs {
			c.cluster.recordLogAppendTime(cfg.Name, cfg.Value)
		}
	}
	fit, large := byPartitions(req.Topics, func(t kmsg.CreateTopicsRequestTopic) int {
		return max(int(t.NumPartitions), len(t.ReplicaAssignment))
	})
	req.Topics = fit
	defer c.cluster.holdTopics()()
	kresp, err := c.call(req)
	for _, n := range c.cluster.nodes {
		if err == nil && n != c.node && misdirected(kresp) {
			kresp, err = c.callNode(n.id, req)
		}
	}
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.CreateTopicsResponse)
	for _, t := range large {
		rt := kmsg.NewCreateTopicsResponseTopic()
		rt.Topic, rt.ErrorCode = t.Topic, kerr.InvalidPartitions.Code
		resp.Topics = append(resp.Topics, rt)
	}
	return resp, respond
}

// handleCreatePartitions rejects partition counts above maxPartitions.
func handleCreatePartitions(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.CreatePartitionsRequest)
	fit, large := byPartitions(req.Topics, func(t kmsg.CreatePartitionsRequestTopic) int { return int(t.Count) })
	if len(large) == 0 {
		return nil, pass
	}
	req.Topics = fit
	kresp, err := c.callWithFailover(req)
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.CreatePartitionsResponse)
	for _, t := range large {
		rt := kmsg.NewCreatePartitionsResponseTopic()
		rt.Topic, rt.ErrorCode = t.Topic, kerr.InvalidPartitions.Code
		resp.Topics = append(resp.Topics, rt)
	}
	return resp, respond
}
