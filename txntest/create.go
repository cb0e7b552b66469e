package txntest

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// maxPartitions is how many partitions a topic may have. kfake creates all of them in
// its only loop, so one mistyped number would stop the cluster (TestTooManyPartitions).
const maxPartitions = 10_000

// byPartitions returns the topics that have few enough partitions, and the others.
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

// handleCreateTopics refuses topics with too many partitions. Any node takes the request, as in
// Kafka, where it is forwarded to the controller. In kfake the others answer NOT_CONTROLLER.
func handleCreateTopics(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.CreateTopicsRequest)
	for _, t := range req.Topics {
		for _, cfg := range t.Configs {
			c.cluster.noteLogAppendTime(cfg.Name, cfg.Value)
		}
	}
	fit, large := byPartitions(req.Topics, func(t kmsg.CreateTopicsRequestTopic) int {
		return max(int(t.NumPartitions), len(t.ReplicaAssignment))
	})
	req.Topics = fit
	kresp, err := c.ask(req)
	for _, n := range c.cluster.nodes {
		if err == nil && n != c.node && misdirected(kresp) {
			kresp, err = c.askNode(n.id, req)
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
	return resp, answer
}

// handleCreatePartitions refuses to give a topic too many partitions.
func handleCreatePartitions(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.CreatePartitionsRequest)
	fit, large := byPartitions(req.Topics, func(t kmsg.CreatePartitionsRequestTopic) int { return int(t.Count) })
	if len(large) == 0 {
		return nil, pass
	}
	req.Topics = fit
	kresp, err := c.askHere(req)
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.CreatePartitionsResponse)
	for _, t := range large {
		rt := kmsg.NewCreatePartitionsResponseTopic()
		rt.Topic, rt.ErrorCode = t.Topic, kerr.InvalidPartitions.Code
		resp.Topics = append(resp.Topics, rt)
	}
	return resp, answer
}
