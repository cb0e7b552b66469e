package transport

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
)

// nodeIDs returns the sorted IDs of the brokers in a response.
func nodeIDs(resp *kmsg.MetadataResponse) []int32 {
	nodes := make([]int32, 0, len(resp.Brokers))
	for _, b := range resp.Brokers {
		nodes = append(nodes, b.NodeID)
	}
	slices.Sort(nodes)
	return nodes
}

// metadata queries any broker for the broker list and the topics with the given IDs.
func (c *Client) metadata(ctx context.Context, ids [][16]byte) (*kmsg.MetadataResponse, error) {
	call := Call{
		Target: AnyNode(),
		New:    func() kmsg.Request { return request.MetadataByID(ids...) },
		Code: func(resp kmsg.Response) (int16, string) {
			return resp.(*kmsg.MetadataResponse).ErrorCode, ""
		},
	}
	if len(ids) > 0 {
		call.MinVersion = 12 // the first to support topic IDs
	}
	r := c.lookup.Do(ctx, call)
	if r.Err != nil {
		return nil, r.Err
	}
	return r.Resp.(*kmsg.MetadataResponse), nil
}

// Brokers returns the node IDs of the live brokers, as currently known to one of them. It
// retries until a broker responds or ctx is done.
func (c *Client) Brokers(ctx context.Context) ([]int32, error) {
	resp, err := c.metadata(ctx, nil)
	if err != nil {
		return nil, err
	}
	return nodeIDs(resp), nil
}

// TopicNames maps topic IDs to names, omitting topics that do not exist or that the user is
// not authorized to describe.
func (c *Client) TopicNames(ctx context.Context, ids [][16]byte) (map[[16]byte]string, error) {
	resp, err := c.metadata(ctx, ids)
	if err != nil {
		return nil, err
	}
	names := make(map[[16]byte]string, len(ids))
	for _, t := range resp.Topics {
		if t.Topic != nil && t.ErrorCode == 0 {
			names[t.TopicID] = *t.Topic
		}
	}
	return names, nil
}

// ClusterID returns the cluster ID, which is cached after the first successful call.
func (c *Client) ClusterID(ctx context.Context) (string, error) {
	if id, ok := c.clusterID.Load().(string); ok {
		return id, nil
	}
	resp, err := c.metadata(ctx, nil)
	if err != nil {
		return "", err
	}
	if resp.ClusterID == nil {
		return "", errors.New("the cluster has no ID")
	}
	c.clusterID.Store(*resp.ClusterID)
	return *resp.ClusterID, nil
}

// BrokerMetadata returns a node's address and rack. If the client does not know the
// node, only the ID is set.
func (c *Client) BrokerMetadata(node int32) kgo.BrokerMetadata {
	if meta, ok := c.brokerMetas.Load(node); ok {
		return meta.(kgo.BrokerMetadata)
	}
	return kgo.BrokerMetadata{NodeID: node}
}

// Ping returns nil if any broker responds, trying each at most once. Otherwise it returns
// the last broker's error or the context's.
func (c *Client) Ping(ctx context.Context) error {
	err := c.LookupClient().Ping(ctx)
	if err != nil && ctx.Err() != nil {
		return newContextError(ctx, err)
	}
	return err
}
