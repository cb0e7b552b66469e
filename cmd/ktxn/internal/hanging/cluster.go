// Package hanging finds the transactions that hold back read_committed consumers, and writes the
// markers that Kafka has lost.
//
// A transaction hangs if a partition has it open both before and after its coordinator has been seen
// without it. The coordinator lists a partition before the first record is appended there, and until
// the marker is replicated, so a healthy transaction never looks like that.
package hanging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
)

const (
	requestTimeout = 10 * time.Second
	// perRequest limits the partitions in a request. DescribeProducers returns every
	// producer that has written to a partition within a day.
	perRequest = 500
	// maxRetries limits the wait for a leader or coordinator that is moving.
	maxRetries = 3
)

var backoff = wait.Steps(100*time.Millisecond, 300*time.Millisecond, time.Second)

var (
	errNoLeader = errors.New("no leader")
	errOmitted  = errors.New("the broker's response omits it")
)

// Partition is one partition of a topic.
type Partition struct {
	Topic string
	Index int32
}

func (p Partition) String() string { return fmt.Sprintf("%s partition %d", p.Topic, p.Index) }

func (p Partition) compare(q Partition) int {
	return cmp.Or(cmp.Compare(p.Topic, q.Topic), cmp.Compare(p.Index, q.Index))
}

func sortedKeys[T any](m map[Partition]T) []Partition {
	return slices.SortedFunc(maps.Keys(m), Partition.compare)
}

type topic struct {
	id      [16]byte
	leaders map[int32]int32
	err     error
}

// Cluster examines and repairs a cluster. It is not safe for concurrent use.
type Cluster struct {
	nc *netclient.Client
	cl *kgo.Client

	// As of the last Metadata response:
	brokers []int32
	topics  map[string]topic
}

// New returns a Cluster that sends its requests with cl.
func New(nc *netclient.Client, cl *kgo.Client) *Cluster {
	return &Cluster{nc: nc, cl: cl, topics: make(map[string]topic)}
}

// load refreshes the metadata of the named topics, or of all if there are none, and returns their names.
func (c *Cluster) load(ctx context.Context, names ...string) (loaded []string, _ error) {
	req := request.MetadataOfAll()
	if len(names) > 0 {
		req = request.Metadata(slices.Compact(slices.Sorted(slices.Values(names)))...)
	}
	ctx, cancel := context.WithTimeout(ctx, 3*requestTimeout) // kgo may have to try another broker
	defer cancel()
	resp, err := req.RequestWith(ctx, c.cl)
	if err != nil {
		return nil, fmt.Errorf("loading metadata: %w", err)
	}
	c.brokers = nil
	for _, b := range resp.Brokers {
		c.brokers = append(c.brokers, b.NodeID)
	}
	for _, rt := range resp.Topics {
		if rt.Topic == nil {
			continue
		}
		t := topic{rt.TopicID, make(map[int32]int32), kerr.ErrorForCode(rt.ErrorCode)}
		for _, rp := range rt.Partitions {
			t.leaders[rp.Partition] = rp.Leader
		}
		c.topics[*rt.Topic], loaded = t, append(loaded, *rt.Topic)
	}
	return loaded, nil
}

func (c *Cluster) partitionsOf(names ...string) (all []Partition) {
	for _, name := range names {
		for index := range c.topics[name].leaders {
			all = append(all, Partition{name, index})
		}
	}
	slices.SortFunc(all, Partition.compare)
	return all
}

func (c *Cluster) leader(p Partition) (int32, error) {
	t := c.topics[p.Topic]
	switch node, exists := t.leaders[p.Index]; {
	case !exists:
		return -1, cmp.Or(t.err, error(kerr.UnknownTopicOrPartition))
	case node < 0:
		return -1, errNoLeader
	default:
		return node, nil
	}
}

// broker sends read-only requests to one node.
type broker struct {
	c    *Cluster
	node int32
}

func (b broker) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := b.c.cl.Broker(int(b.node)).RetriableRequest(ctx, req)
	if err != nil {
		err = door.Of(b.c.nc).NameRelease(ctx, b.node, kmsg.Key(req.Key()), err)
		return nil, fmt.Errorf("%s to broker %d: %w", kmsg.NameForKey(req.Key()), b.node, err)
	}
	return resp, nil
}

// results holds a value or an error for each partition of a query.
type results[T any] struct {
	values map[Partition]T
	errs   map[Partition]error
}

// query sends one request for partitions, which are sorted, and calls set for each in the response.
type query[T any] func(ctx context.Context, b broker, parts []Partition, set func(p Partition, value T, code int16)) error

// atLeaders queries all leaders concurrently, and follows the partitions that move. Unlike the library's
// readers, it stops after maxRetries and returns an error per partition, because a scan must report on the
// rest of a cluster that is partly down.
func atLeaders[T any](ctx context.Context, c *Cluster, parts []Partition, q query[T]) results[T] {
	res := results[T]{make(map[Partition]T), make(map[Partition]error)}
	var mu sync.Mutex
	set := func(p Partition, value T, code int16) {
		mu.Lock()
		defer mu.Unlock()
		if code != 0 {
			res.errs[p] = kerr.ErrorForCode(code)
			return
		}
		res.values[p] = value
		delete(res.errs, p)
	}
	for attempt := 0; ; attempt++ {
		byLeader := make(map[int32][]Partition)
		for _, p := range parts {
			node, err := c.leader(p)
			res.errs[p] = cmp.Or(err, errOmitted) // errOmitted stays unless the query sets a result or fails
			if err == nil {
				byLeader[node] = append(byLeader[node], p)
			}
		}
		var leaders sync.WaitGroup
		for node, led := range byLeader {
			leaders.Go(func() {
				var err error
				for chunk := range slices.Chunk(led, perRequest) {
					if err == nil { // a frozen broker costs one timeout
						err = q(ctx, broker{c, node}, chunk, set)
					}
					if err != nil {
						mu.Lock()
						for _, p := range chunk {
							res.errs[p] = err
						}
						mu.Unlock()
					}
				}
			})
		}
		leaders.Wait()
		parts = slices.DeleteFunc(sortedKeys(res.errs), func(p Partition) bool {
			return !kerr.IsRetriable(res.errs[p]) && !errors.Is(res.errs[p], errNoLeader)
		})
		if len(parts) == 0 || !pause(ctx, attempt) {
			return res
		}
		if _, err := c.load(ctx, topicsOf(parts)...); err != nil {
			return res
		}
	}
}

// pause waits after a failed attempt, and reports whether to make another.
func pause(ctx context.Context, attempt int) bool {
	return attempt < maxRetries && backoff.Sleep(ctx, attempt+1)
}

func topicsOf(parts []Partition) (names []string) {
	for _, p := range parts {
		names = append(names, p.Topic)
	}
	return slices.Compact(names)
}

// byTopic groups sorted partitions for a request.
func byTopic(parts []Partition) (topics []request.Topic) {
	for _, p := range parts {
		topics = request.AppendPartition(topics, p.Topic, p.Index)
	}
	return topics
}

func (c *Cluster) listOffsets(ctx context.Context, parts []Partition, timestamp int64, isolation int8) results[int64] {
	return atLeaders(ctx, c, parts, func(ctx context.Context, b broker, parts []Partition, set func(Partition, int64, int16)) error {
		resp, err := request.ListOffsets(timestamp, isolation, byTopic(parts)...).RequestWith(ctx, b)
		if err != nil {
			return err
		}
		for _, rt := range resp.Topics {
			for _, rp := range rt.Partitions {
				set(Partition{rt.Topic, rp.Partition}, rp.Offset, rp.ErrorCode)
			}
		}
		return nil
	})
}

// producer is what a leader knows about a producer.
type producer = kmsg.DescribeProducersResponseTopicPartitionActiveProducer

func hasOpenTxn(p producer) bool { return p.CurrentTxnStartOffset >= 0 }

// describeProducers returns the producers that are wanted. It needs READ on the topics.
func (c *Cluster) describeProducers(ctx context.Context, parts []Partition, wanted func(producer) bool) results[[]producer] {
	return atLeaders(ctx, c, parts, func(ctx context.Context, b broker, parts []Partition, set func(Partition, []producer, int16)) error {
		resp, err := request.DescribeProducers(byTopic(parts)...).RequestWith(ctx, b)
		if err != nil {
			return err
		}
		for _, rt := range resp.Topics {
			for _, rp := range rt.Partitions {
				kept := slices.DeleteFunc(rp.ActiveProducers, func(p producer) bool { return !wanted(p) })
				set(Partition{rt.Topic, rp.Partition}, append([]producer(nil), kept...), rp.ErrorCode) // the copy frees the others
			}
		}
		return nil
	})
}
