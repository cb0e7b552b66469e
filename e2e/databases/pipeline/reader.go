package pipeline

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// endKey is that of the records that the run writes last, to each partition. A consumer cannot otherwise
// tell that it has read everything.
const endKey = "end"

// reader is a plain read_committed consumer that reads all topics throughout a run.
type reader struct {
	cl     *kgo.Client
	topics []string

	mu      sync.Mutex // guards what follows
	records map[string][]*kgo.Record
	ids     map[string]map[int64]bool
	next    map[string]*[partitions]int64 // the offsets after the last records
	ends    int
}

func newReader(seeds, topics []string) (*reader, error) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(seeds...), kgo.DisableClientMetrics(), kgo.ConsumeTopics(topics...),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(500*time.Millisecond), kgo.MetadataMinAge(250*time.Millisecond),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	r := &reader{cl: cl, topics: topics, records: make(map[string][]*kgo.Record), ids: make(map[string]map[int64]bool), next: make(map[string]*[partitions]int64)}
	for _, topic := range topics {
		r.ids[topic], r.next[topic] = make(map[int64]bool), new([partitions]int64)
	}
	return r, err
}

func (r *reader) read(ctx context.Context, log func(string, ...any)) {
	for {
		fetches := r.cl.PollFetches(ctx)
		if ctx.Err() != nil {
			return
		}
		fetches.EachError(func(topic string, partition int32, err error) { log("reading %s-%d: %v", topic, partition, err) })
		fetches.EachRecord(r.add)
	}
}

func (r *reader) add(record *kgo.Record) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if string(record.Key) == endKey {
		r.ends++
		return
	}
	r.records[record.Topic] = append(r.records[record.Topic], record)
	r.next[record.Topic][record.Partition] = record.Offset + 1
	var m message
	if json.Unmarshal(record.Value, &m) == nil {
		r.ids[record.Topic][m.Order.ID] = true
	}
}

// distinct returns how many orders have been seen in a topic.
func (r *reader) distinct(topic string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.ids[topic])
}

func (r *reader) has(topic string, id int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ids[topic][id]
}

// countAbove returns how many orders with a higher ID have been seen in a topic.
func (r *reader) countAbove(topic string, id int64) (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for seen := range r.ids[topic] {
		if seen > id {
			n++
		}
	}
	return n
}

func (r *reader) nextOffsets(topic string) [partitions]int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return *r.next[topic]
}

func (r *reader) recordsOf(topic string) []*kgo.Record {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.records[topic])
}

// finish returns once all that has been written is read. An open transaction makes it wait.
func (r *reader) finish(ctx context.Context) error {
	var ends []*kgo.Record
	for _, topic := range r.topics {
		for p := range int32(partitions) {
			ends = append(ends, &kgo.Record{Topic: topic, Partition: p, Key: []byte(endKey)})
		}
	}
	if err := r.cl.ProduceSync(ctx, ends...).FirstErr(); err != nil {
		return fmt.Errorf("writing the last records: %w", err)
	}
	return await(ctx, 10*time.Millisecond, func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.ends >= len(ends)
	})
}
