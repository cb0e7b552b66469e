package writer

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

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	kafkarequest "github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// Preview tells what a writer would do with a record, without a transaction that the record could fail or delay.
// It is safe for concurrent use.
type Preview struct {
	cluster   cluster
	opts      Options
	source    SourceOptions
	maxBatch  int // the largest batch that fits in a request
	backoffFn func(int) time.Duration

	mu           sync.Mutex                      // guards what follows, and is held while a partitioner runs
	partitioners map[string]kgo.TopicPartitioner // by topic; only for topics that have been found
}

// Destination is where a record will probably be written.
type Destination struct {
	coordinator.Partition // its Index is -1 if the record may go to any partition, as without a key

	Leader int32 // -1 if there is none, or the partition is not known
}

// String names the partition for an error message.
func (d Destination) String() string {
	if d.Index < 0 {
		return fmt.Sprintf("a partition of topic %q", d.Topic)
	}
	return fmt.Sprintf("partition %d of topic %q", d.Index, d.Topic)
}

// NewPreview returns a preview of the writers that have these options, and no longer ID than transactionalID.
func NewPreview(tc *transport.Client, transactionalID string, opts Options, source SourceOptions) *Preview {
	p := &Preview{
		cluster:      tc,
		opts:         opts,
		source:       source,
		maxBatch:     largestBatch(tc, transactionalID),
		partitioners: make(map[string]kgo.TopicPartitioner),
	}
	p.backoffFn = tc.Values().RetryBackoffFn
	return p
}

// Check fills in r's topic and timestamp, and returns the bytes of r that count toward MaxBufferedBytes. It fails if r
// has no valid topic or is too large.
func (p *Preview) Check(r *kgo.Record) (bytes int64, err error) {
	if r.Topic == "" || p.source.TopicAlways {
		r.Topic = p.source.Topic
	}
	if r.Timestamp.IsZero() {
		r.Timestamp = time.Now()
	}
	r.Timestamp = r.Timestamp.Truncate(time.Millisecond)
	if r.Topic == "" {
		return 0, ErrNoTopic
	}
	if len(r.Topic) > kafkarequest.MaxTopicLen { // a far longer name would fail a Metadata request for other topics too
		return 0, fmt.Errorf("the topic's name has %d bytes: %w", len(r.Topic), kerr.InvalidTopicException)
	}
	bytes = userSize(r)
	if p.opts.exceedsBuffer(bytes) {
		return 0, p.opts.tooLargeForBuffer(r.Topic, bytes)
	}
	limit := p.opts.batchLimit(r.Topic, p.maxBatch)
	size, fits := new(batch).fits(r, 0, limit)
	if !fits {
		return 0, p.opts.tooLarge(r.Topic, headerLen+size.total, limit)
	}
	return bytes, nil
}

// Destination returns where r would go according to the cached metadata. It fails if the cache lacks
// the topic or the partition.
func (p *Preview) Destination(r *kgo.Record) (Destination, error) {
	metadata := p.cluster.CachedTopic(r.Topic)
	switch {
	case metadata == nil:
		return Destination{}, errNoMetadata
	case metadata.Err != nil:
		return Destination{}, metadata.Err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	partitioner := p.partitioners[r.Topic]
	if partitioner == nil {
		partitioner = p.source.Partitioner.ForTopic(r.Topic)
		p.partitioners[r.Topic] = partitioner
	}
	d := Destination{Partition: coordinator.Partition{Topic: r.Topic, Index: -1}, Leader: -1}
	if !partitioner.RequiresConsistency(r) {
		return d, nil
	}
	count := len(metadata.Partitions)
	var chosen int
	if byBackup, ok := partitioner.(kgo.TopicBackupPartitioner); ok {
		chosen = byBackup.PartitionByBackup(r, count, &noBackup{left: count})
	} else {
		chosen = partitioner.Partition(r, count)
	}
	if chosen < 0 || chosen >= count {
		return Destination{}, &noPartitionError{chosen, count}
	}
	d.Index = int32(chosen)
	d.Leader = metadata.Partitions[chosen].Leader
	return d, nil
}

// LoadTopics requests the topics of records that are not known yet, all together, and waits until that request has
// ended or ctx is done. It leaves a lone topic, and all failures, to AwaitDestination.
func (p *Preview) LoadTopics(ctx context.Context, records []kgo.Record) {
	unknown := make(map[string]struct{})
	for i := range records {
		name := records[i].Topic
		if metadata := p.cluster.CachedTopic(name); metadata == nil || metadata.Err != nil {
			unknown[name] = struct{}{}
		}
	}
	if len(unknown) < 2 {
		return
	}
	select {
	case <-p.cluster.RefreshTopics(slices.Collect(maps.Keys(unknown))...):
	case <-ctx.Done():
	}
}

// AwaitDestination is Destination, but requests metadata. Like a writer, it waits for a missing topic or partition for
// UnknownTopicRetries, and for the brokers until ctx is done.
func (p *Preview) AwaitDestination(ctx context.Context, r *kgo.Record) (Destination, error) {
	ofTopic := func(err error) error { return fmt.Errorf("topic %q: %w", r.Topic, err) }
	var failures lookupFailures
	_, last := p.Destination(r) // what the cache says, until a lookup ends
	for try := 1; ; try++ {
		d, err := p.lookUp(ctx, r)
		if err == nil {
			return d, nil
		}
		wasInterrupted := ctx.Err() != nil && errors.Is(err, ctx.Err())
		if wasInterrupted {
			last = cmp.Or(transport.LastAttempt(err), last)
			break
		}
		isFinal := failures.add(err, &p.opts)
		if isFinal {
			return Destination{}, transport.DeniedTopic(ofTopic(err), kmsg.ACLOperationWrite, r.Topic)
		}
		last = err
		if !wait.Sleep(ctx, limitedBackoff(p.backoffFn, try)) {
			break
		}
	}
	return Destination{}, withLastAttempt(contextError(ctx), ofTopic(cmp.Or(p.cluster.Unreachable(), last, errNoMetadata)))
}

// lookUp requests the metadata that the cache lacks for r, and then returns r's destination.
func (p *Preview) lookUp(ctx context.Context, r *kgo.Record) (Destination, error) {
	d, err := p.Destination(r)
	if err == nil {
		return d, nil
	}
	missing, _ := errors.AsType[*noPartitionError](err)
	err = requestMetadata(ctx, p.cluster, r.Topic, missing)
	if err != nil && !IsNoPartition(err) {
		return Destination{}, err
	}
	return p.Destination(r)
}

// Throttled returns the error of the first broker that leads one of the destinations and delays the client, or nil.
func (p *Preview) Throttled(destinations []Destination) error {
	for _, d := range destinations {
		for _, leader := range p.leadersOf(d) {
			if err := p.cluster.Throttled(leader); err != nil {
				return err
			}
		}
	}
	return nil
}

// leadersOf returns the brokers to which a record for d may go.
func (p *Preview) leadersOf(d Destination) (leaders []int32) {
	if d.Index >= 0 {
		return []int32{d.Leader}
	}
	if metadata := p.cluster.CachedTopic(d.Topic); metadata != nil {
		for i := range metadata.Partitions {
			leaders = append(leaders, metadata.Partitions[i].Leader)
		}
	}
	slices.Sort(leaders)
	return slices.Compact(leaders)
}

// IsMissing reports whether the brokers have last said that the topic does not exist.
func (p *Preview) IsMissing(topic string) bool {
	metadata := p.cluster.CachedTopic(topic)
	return metadata != nil && errors.Is(metadata.Err, kerr.UnknownTopicOrPartition)
}

// noBackup is the kgo.TopicBackupIter of partitions without buffered records.
type noBackup struct{ left int }

// Rem returns how many partitions are left.
func (b *noBackup) Rem() int { return b.left }

// Next returns the index of the next partition.
func (b *noBackup) Next() (int, int64) {
	b.left--
	return b.left, 0
}
