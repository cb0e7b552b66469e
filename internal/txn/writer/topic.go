package writer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// topic is a topic that records were produced to. Writer.mu guards it.
type topic struct {
	name     string
	order    int               // the topic's index in Writer.topics; requests sort their batches by it
	maxBytes int               // the size limit of a batch
	explain  func(error) error // adds context to a rejection; from SourceOptions.Explain, or nil

	metadata   *transport.Topic // nil until the topic has been found
	isCurrent  bool             // ensureCurrent has read metadata from the netclient's cache since the last expireMetadata
	writable   []int            // partitions with a leader; empty if all have one, or none
	partitions []*partition     // by ID; nil or stale where the current transaction has written nothing

	// Records waiting for the topic, or a missing partition, to appear in metadata.
	waiting   []waitingRecord
	waitingTx *transaction // their transaction; nil if none are waiting
	waitErr   error        // the error of the last lookup

	// siftWaiting sets these, in a writer that skips rejected records instead of failing their transaction.

	// hasLackedPartition is set for good once a record's partition was still missing after all UnknownTopicRetries.
	// Later records for a missing partition are rejected after one metadata refresh.
	hasLackedPartition bool
	// rejectsMissing is set only while siftWaiting places the waiting records, so that a record whose partition is
	// missing is rejected instead of waiting again.
	rejectsMissing bool

	// Partitions that wait for newer metadata: see partition.awaitMetadata.
	leaderless []*partition
	refreshing bool // refreshLeaders has been started, and has yet to take them
}

// waitingRecord is a record that waits for metadata, with a copy of its content.
type waitingRecord struct {
	plainRecord
	ctx   context.Context // the context of the Produce call
	since time.Time
}

// topic returns the topic with this name, creating the entry on first use.
func (w *Writer) topic(name string) *topic {
	if t := w.knownTopic(name); t != nil {
		return t
	}
	t := &topic{name: name, order: len(w.topics), maxBytes: w.opts.batchLimit(name, w.maxBatch)}
	if len(w.topics) == 1 {
		w.topicIndex = map[string]*topic{w.topics[0].name: w.topics[0]}
	}
	if w.topicIndex != nil {
		w.topicIndex[name] = t
	}
	w.topics = append(w.topics, t)
	return t
}

// knownTopic returns the topic with this name, or nil if it has not been used.
func (w *Writer) knownTopic(name string) *topic {
	if len(w.topics) == 1 && w.topics[0].name == name {
		return w.topics[0]
	}
	return w.topicIndex[name]
}

// batchLimit returns the maximum batch size for a topic. The batch and the topic name
// must fit in one request (kgo.BrokerMaxWriteBytes), or the batch could never be sent.
func (o *Options) batchLimit(topic string, maxBatch int) int {
	return min(int(o.BatchMaxBytes(topic)), maxBatch-len(topic))
}

// ensureCurrent reads the netclient's metadata cache unless t is current. It reports whether records can be
// partitioned by t.metadata.
//
// All sessions of a netclient must partition by the same count. If each relied on its own copy:
//
//  1. Sessions A and B of a pool write to a topic, and then partitions are added.
//  2. The netclient refreshes its cache, and A writes a key to its new partition.
//  3. B, which has been idle, writes the key's tombstone to the old partition.
//
// Reading the cache for every record would add a map lookup to the hot path. So a topic stays current until
// expireMetadata.
func (t *topic) ensureCurrent(w *Writer) bool {
	if !t.isCurrent {
		t.isCurrent = t.useCachedMetadata(w)
	}
	return t.isCurrent
}

// expireMetadata makes the next record of each topic read the netclient's cache. It is called when a transaction ends,
// and by checkDeadlines, because a transaction may stay open for longer than the cache takes to refresh.
func (w *Writer) expireMetadata() {
	for _, t := range w.topics {
		t.isCurrent = false
	}
}

// useCachedMetadata updates t from the netclient's metadata cache, and reports whether the cache has the topic's
// partitions. If the cache has evicted the topic or holds an error, t keeps metadata that may be hours old.
func (t *topic) useCachedMetadata(w *Writer) bool {
	cached := w.cluster.CachedTopic(t.name)
	if cached == nil || cached.Err != nil {
		return false
	}
	if cached == t.metadata {
		return true
	}
	t.metadata = cached
	t.writable = t.writable[:0]
	for i := range cached.Partitions {
		if hasLeader(&cached.Partitions[i]) {
			t.writable = append(t.writable, i)
		}
	}
	if len(t.writable) == len(cached.Partitions) {
		t.writable = nil
	}
	for len(t.partitions) < len(cached.Partitions) {
		t.partitions = append(t.partitions, nil)
	}
	return true
}

func hasLeader(p *transport.Partition) bool { return p.Leader >= 0 && p.Err == nil }

// partitionIn returns tx's state for partition i, creating it if needed.
func (t *topic) partitionIn(tx *transaction, i int) *partition {
	p := t.partitions[i]
	if p == nil || p.tx != tx {
		p = &partition{tx: tx, topic: t, id: int32(i)}
		p.batches = p.one[:0]
		t.partitions[i] = p
		tx.partitions = append(tx.partitions, p)
	}
	return p
}

// awaitTopic queues a record to wait for its topic's metadata. missing identifies the
// record's partition if the topic does not have it yet, and is nil if the topic itself is
// unknown.
func (w *Writer) awaitTopic(ctx context.Context, t *topic, tx *transaction, rec plainRecord, missing *noPartitionError) {
	if t.waitingTx == nil {
		t.waitingTx = tx
		go w.lookUpTopic(t, tx, missing)
	}
	t.waiting = append(t.waiting, waitingRecord{rec.copied(), ctx, time.Now()})
	w.watchDeadlines()
}

// lookUpTopic requests metadata until the topic's partitions, including the missing one,
// are known, and then partitions the waiting records. It fails the transaction if the
// topic still does not exist after UnknownTopicRetries, or cannot be used.
func (w *Writer) lookUpTopic(t *topic, tx *transaction, missing *noPartitionError) {
	var failures lookupFailures
	for try := 1; ; try++ {
		err := requestMetadata(tx.ctx, w.cluster, t.name, missing)
		w.mu.Lock()
		if t.waitingTx != tx { // they were dropped
			w.mu.Unlock()
			return
		}
		isKnown := t.useCachedMetadata(w)
		if isKnown && (missing == nil || missing.index < len(t.metadata.Partitions)) {
			w.placeWaiting(t, tx)
			w.unlockAndSend()
			return
		}
		t.waitErr = err
		fatal := failures.add(err, &w.opts)
		if IsNoPartition(err) {
			sifted := w.siftWaiting(t, tx, fatal)
			if sifted {
				w.unlockAndSend()
				return
			}
		}
		if fatal {
			tx.missingTopic = t
			tx.fail(t.rejectionError(t.errorf(err)), false)
		}
		w.unlockAndSend()
		if fatal || !wait.Sleep(tx.ctx, w.backoff(try)) {
			return
		}
	}
}

// lookupFailures counts the failed lookups of a topic.
type lookupFailures struct {
	unknown int64 // how many have not found the topic or the partition
}

// add counts the result of a lookup, and reports whether it fails the records that wait for the topic.
func (f *lookupFailures) add(err error, opts *Options) (isFinal bool) {
	switch {
	case err == nil:
		return false
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		f.unknown++
		return opts.UnknownRetries >= 0 && f.unknown > opts.UnknownRetries
	}
	return permanent(err) || errors.Is(err, kgo.ErrClientClosed) || transport.IsHandshakeError(err)
}

// permanent reports whether err wraps a Kafka error that is not retriable.
func permanent(err error) bool {
	code, ok := errors.AsType[*kerr.Error](err)
	return ok && !code.Retriable
}

// requestMetadata requests a topic's metadata. The caller then checks whether the topic
// and the missing partition are known; if not, the returned error is the reason. mu is
// not held.
func requestMetadata(ctx context.Context, c cluster, topic string, missing *noPartitionError) error {
	if missing == nil {
		metadata, err := c.Topic(ctx, topic)
		if err != nil {
			return err
		}
		return metadata.Err
	}
	before := c.CachedTopic(topic)
	select {
	case <-c.RefreshTopics(topic):
	case <-ctx.Done():
	}
	if c.CachedTopic(topic) == before {
		return errNoMetadata
	}
	return missing
}

var errNoMetadata = errors.New("no broker has responded to the Metadata request for the topic yet")

// placeWaiting chooses partitions for the records that have waited for the topic.
func (w *Writer) placeWaiting(t *topic, tx *transaction) {
	for _, rec := range t.takeWaiting() {
		switch {
		case tx.err != nil: // an earlier record has failed
			w.dropRecord(tx, rec.promisedRecord, tx.dropped)
		case w.sieve != nil && t.waitingTx != nil: // an earlier record waits again, and may be rejected
			t.waiting = append(t.waiting, rec)
		default:
			w.placeAfterWait(tx, t, rec)
		}
	}
}

// dropWaiting fails the records that wait for the topic.
func (w *Writer) dropWaiting(t *topic, err error) {
	tx := t.waitingTx
	for _, rec := range t.takeWaiting() {
		w.dropRecord(tx, rec.promisedRecord, err)
	}
}

func (t *topic) takeWaiting() []waitingRecord {
	recs := t.waiting
	t.waiting = nil
	t.waitingTx = nil
	t.waitErr = nil
	return recs
}

// checkTopics fails the transaction if cached metadata shows that a topic it wrote to was
// recreated: the records were deleted with the old topic.
func (tx *transaction) checkTopics() {
	for _, p := range tx.partitions {
		if p.own != owned {
			continue
		}
		if t := tx.w.cluster.CachedTopic(p.topic.name); t != nil && p.recreated(t) {
			tx.fail(p.topic.rejectionError(p.errorf(errRecreated)), false)
			return
		}
	}
}

var errRecreated = fmt.Errorf("the topic was deleted and recreated during the transaction: %w", kerr.UnknownTopicID)

// recreated reports whether the topic ID in metadata differs from the one with which p
// was added to the transaction.
func (p *partition) recreated(metadata *transport.Topic) bool {
	var none [16]byte
	return p.own != unowned && p.topicID != none && metadata.ID != none && metadata.ID != p.topicID
}

func (t *topic) errorf(err error) error { return fmt.Errorf("topic %q: %w", t.name, err) }

func (p *partition) errorf(err error) error {
	return fmt.Errorf("partition %d of topic %q: %w", p.id, p.topic.name, err)
}

// rejectionError returns the error for records that the brokers rejected permanently.
func (t *topic) rejectionError(err error) error {
	err = transport.DeniedID(transport.DeniedTopic(err, kmsg.ACLOperationWrite, t.name), kmsg.ACLOperationWrite, "")
	if t.explain != nil {
		return t.explain(err)
	}
	return err
}
