package kafkatest

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// peer is a client of the super user that sends requests to one node only, so that
// other nodes may be killed or stopped. The node forwards the controller's requests,
// except with ZooKeeper.
type peer struct {
	id   int
	cl   *kgo.Client
	spec Spec
}

// requestTime bounds one request.
const requestTime = 10 * time.Second

// Request sends a request to the node. kmsg's RequestWith calls it.
func (p peer) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	if _, forController := req.(kmsg.AdminRequest); forController && p.spec.usesZooKeeper() {
		return p.cl.Request(ctx, req)
	}
	return p.cl.SeedBrokers()[0].Request(ctx, req)
}

// do sends a request and returns the first error code of the response as an error.
func (p peer) do(ctx context.Context, req kmsg.Request) error {
	resp, err := p.Request(ctx, req)
	if err != nil {
		return err
	}
	for _, code := range faultnet.ErrorCodes(resp) {
		if err := kerr.ErrorForCode(code); err != nil {
			return err
		}
	}
	return nil
}

// dial returns a client of user for one node.
func (c *Cluster) dial(id int, user string) (peer, error) {
	if id < 1 || id > len(c.seeds) {
		return peer{}, fmt.Errorf("kafkatest: no node %d in a cluster of %d", id, len(c.seeds))
	}
	cl, err := kgo.NewClient(append(c.UserOpts(user), kgo.SeedBrokers(c.seeds[id-1]), kgo.DisableClientMetrics())...)
	if err != nil {
		return peer{}, fmt.Errorf("kafkatest: %w", err)
	}
	return peer{id, cl, c.spec}, nil
}

// eachNode calls f for one node after another, but not for those that this process has
// killed or stopped.
func (c *Cluster) eachNode(ctx context.Context, f func(context.Context, peer) error) error {
	for i := range c.seeds {
		if c.nodes != nil && !c.nodes[i].reachable() {
			continue
		}
		if err := c.onNode(ctx, i+1, f); err != nil {
			return err
		}
	}
	return nil
}

// anyNode calls f for the first node that this process has not killed or stopped.
func (c *Cluster) anyNode(ctx context.Context, f func(context.Context, peer) error) error {
	for i := range c.seeds {
		if c.nodes == nil || c.nodes[i].reachable() {
			return c.onNode(ctx, i+1, f)
		}
	}
	return errors.New("kafkatest: no node is running")
}

// onNode calls f for one node.
func (c *Cluster) onNode(ctx context.Context, id int, f func(context.Context, peer) error) error {
	p, err := c.dial(id, SuperUser)
	if err != nil {
		return err
	}
	defer p.cl.Close()
	return f(ctx, p)
}

// metadata returns the metadata that the node has of a topic.
func (p peer) metadata(ctx context.Context, topic string) (*kmsg.MetadataResponseTopic, error) {
	req := kmsg.NewPtrMetadataRequest()
	t := kmsg.NewMetadataRequestTopic()
	t.Topic = kmsg.StringPtr(topic)
	req.Topics = append(req.Topics, t)
	resp, err := req.RequestWith(ctx, p)
	if err != nil {
		return nil, err
	}
	got, err := sole(resp.Topics)
	if err != nil {
		return nil, err
	}
	return got, kerr.ErrorForCode(got.ErrorCode)
}

// finalized returns the finalized features that the node knows.
func (p peer) finalized(ctx context.Context) (map[string]int16, error) {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = "kafkatest", "1"
	resp, err := req.RequestWith(ctx, p)
	if err != nil {
		return nil, err
	}
	finalized := map[string]int16{}
	for _, f := range resp.FinalizedFeatures {
		finalized[f.Name] = f.MaxVersionLevel
	}
	return finalized, kerr.ErrorForCode(resp.ErrorCode)
}

// leaders returns the leaders that the node knows, by partition.
func (p peer) leaders(ctx context.Context, topic string) (map[int32]int, error) {
	meta, err := p.metadata(ctx, topic)
	if err != nil {
		return nil, err
	}
	leaders := map[int32]int{}
	for _, pt := range meta.Partitions {
		if pt.ErrorCode == 0 && pt.Leader >= 0 {
			leaders[pt.Partition] = int(pt.Leader)
		}
	}
	return leaders, nil
}

// sole returns the only element of s. A request about one thing has one in its response.
func sole[T any](s []T) (*T, error) {
	if len(s) != 1 {
		return nil, fmt.Errorf("%d of %T in the response, want 1", len(s), *new(T))
	}
	return &s[0], nil
}
