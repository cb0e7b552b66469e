package txntest

import (
	"math"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// The proxy compacts topics, because kfake's cleaner loses committed records in two ways
// (TestKfakeCleanerLosesCommittedRecords):
//
//   - It removes an abort marker, but still lists the transaction in Fetch responses. A read_committed consumer
//     waits for that marker, and meanwhile discards the producer's later, committed records.
//   - It lets a record of an open transaction supersede a committed one. If the transaction aborts, the key has
//     no value left.
//
// kfake's cleaner therefore never runs, and kfake stores the whole log. The proxy keeps a compacted copy of each
// partition's beginning, and substitutes it for kfake's batches in Fetch and ShareFetch responses.
//
// These alternatives were rejected:
//
//   - Correcting only the list of aborted transactions would not bring back the superseded records.
//   - kfake can clean only all partitions at once. If the proxy triggered that while no transaction is open, one
//     long transaction would stop compaction in every topic.

// cleaner compacts topics and applies their retention, every log.cleaner.backoff.ms.
type cleaner struct {
	// logs has the partitions that have been compacted. Each cleaning stores a new map, and never
	// modifies the old one or its values.
	logs atomic.Pointer[map[sharePart]*cleanedLog]

	mu      sync.Mutex // guards the fields below
	ticker  *time.Ticker
	backoff time.Duration
}

// schedule sets the time between cleanings, and returns the channel on which they are due. Like
// kfake's timers, it ignores Cluster.Advance.
func (cl *cleaner) schedule(backoffMillis int64) <-chan time.Time {
	backoff := time.Duration(min(max(backoffMillis, 1), neverMillis)) * time.Millisecond
	cl.mu.Lock()
	defer cl.mu.Unlock()
	switch {
	case cl.ticker == nil:
		cl.ticker = time.NewTicker(backoff)
	case backoff != cl.backoff:
		cl.ticker.Reset(backoff)
	}
	cl.backoff = backoff
	return cl.ticker.C
}

// hasCompacted reports whether Fetch responses may differ from kfake's.
func (cl *cleaner) hasCompacted() bool {
	logs := cl.logs.Load()
	return logs != nil && len(*logs) > 0
}

// logOf returns the compacted beginning of a partition, which may be empty.
func (cl *cleaner) logOf(part sharePart) *cleanedLog {
	if logs := cl.logs.Load(); logs != nil && (*logs)[part] != nil {
		return (*logs)[part]
	}
	return new(cleanedLog)
}

// parkKfakeCleaner has kfake start its cleaner's timer while the interval is neverMillis. kfake reads the interval
// only once, in the first request that alters configs or topics while some topic is compacted. If a kfake.DataDir
// has such a topic, that request could otherwise be the one in which the user lowers log.cleaner.backoff.ms.
func (c *Cluster) parkKfakeCleaner() error {
	if !c.kfakeSupports(kmsg.AlterConfigs) {
		return nil
	}
	_, err := c.callKfake(kmsg.NewPtrAlterConfigsRequest()) // it alters nothing
	return err
}

// startCleaner cleans until the cluster closes.
func (c *Cluster) startCleaner() {
	due := c.cleaner.schedule(c.config(cleanerBackoffConfig))
	c.spawn(func() {
		for {
			select {
			case <-due:
				c.cleanTopics()
			case <-c.closing:
				return
			}
		}
	})
}

func (c *Cluster) cleanTopics() {
	defer c.holdTopics()()
	req := kmsg.NewPtrMetadataRequest()
	req.Version = 1
	resp, err := c.callKfake(req)
	if err != nil {
		return // the cluster is closing
	}
	logs := make(map[sharePart]*cleanedLog)
	usesCleanup := false // otherwise the default retention would delete a test's records with old timestamps
	for _, listed := range resp.(*kmsg.MetadataResponse).Topics {
		topic := c.fake.TopicInfo(*listed.Topic)
		if topic == nil {
			continue
		}
		usesCleanup = usesCleanup || isCompacted(topic) || setsRetention(topic)
		for _, p := range listed.Partitions {
			part := sharePart{topic.TopicID, p.Partition}
			log := c.cleaner.logOf(part)
			if isCompacted(topic) {
				log = c.compact(topic, p.Partition, log)
			}
			if log.end > 0 {
				logs[part] = log
			}
		}
	}
	c.cleaner.logs.Store(&logs)
	if usesCleanup {
		c.fake.ApplyRetention()
	}
}

func isCompacted(topic *kfake.TopicInfo) bool {
	policy := topic.Configs["cleanup.policy"]
	return policy != nil && strings.Contains(*policy, "compact")
}

func setsRetention(topic *kfake.TopicInfo) bool {
	return topic.Configs["retention.ms"] != nil || topic.Configs["retention.bytes"] != nil
}

func deleteRetentionMillis(topic *kfake.TopicInfo) int64 {
	if value := topic.Configs["delete.retention.ms"]; value != nil {
		if millis, err := strconv.ParseInt(*value, 10, 64); err == nil {
			return millis
		}
	}
	return (24 * time.Hour).Milliseconds() // Kafka's default
}

// compact returns a partition's log after one more cleaning, or unchanged if the partition cannot be read now.
func (c *Cluster) compact(topic *kfake.TopicInfo, partition int32, log *cleanedLog) *cleanedLog {
	key := tp{topic.Topic, partition}
	info := c.fake.PartitionInfo(key.topic, key.partition)
	if info == nil {
		return log
	}
	dirty := c.fetchStable(key, info.Leader, max(log.end, info.LogStartOffset))
	if dirty == nil {
		return log
	}
	return log.clean(dirty, cleaning{
		nowMillis:             time.Now().UnixMilli(),
		deleteRetentionMillis: deleteRetentionMillis(topic),
		logStartOffset:        info.LogStartOffset,
		keepsMarkers:          c.offline.hasEverLostMarker(key),
	})
}

// fetchStable returns what a read_committed consumer gets from an offset on. It returns nil if the leader or the
// log start offset has just moved, or the cluster is closing.
func (c *Cluster) fetchStable(key tp, leader int32, offset int64) *kmsg.FetchResponseTopicPartition {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition, p.FetchOffset, p.PartitionMaxBytes = key.partition, offset, maxResponse/2
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.IsolationLevel, req.MaxBytes = 4, 1, math.MaxInt32
	req.Topics = []kmsg.FetchRequestTopic{{Topic: key.topic, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	resp, err := c.nodes[leader].admin.call(req)
	if err != nil {
		return nil
	}
	fetched := &resp.(*kmsg.FetchResponse).Topics[0].Partitions[0]
	if fetched.ErrorCode != 0 {
		return nil
	}
	c.offline.hideMarkers(key, fetched, true)
	return fetched
}

// showCompaction removes from kfake's response what the cleaner has removed.
func (c *Cluster) showCompaction(resp *kmsg.FetchResponse) {
	if !c.cleaner.hasCompacted() {
		return
	}
	for _, rt := range resp.Topics {
		if resp.Version < 13 { // it has only the topic's name
			if topic := c.fake.TopicInfo(rt.Topic); topic != nil {
				rt.TopicID = topic.TopicID
			}
		}
		for i := range rt.Partitions {
			rp := &rt.Partitions[i]
			log := c.cleaner.logOf(sharePart{rt.TopicID, rp.Partition})
			rp.AbortedTransactions = log.withoutCleanedAborts(rp.AbortedTransactions, rp.RecordBatches)
			rp.RecordBatches = log.substitute(rp.RecordBatches)
		}
	}
}
