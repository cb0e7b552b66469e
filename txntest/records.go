package txntest

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// maxAhead is Kafka's default of message.timestamp.after.max.ms, which kfake does not have.
const maxAhead = time.Hour

// topicRules is the part of a topic's configuration that concerns its records.
type topicRules struct {
	altered       int64 // shareGroups.altered when they were read
	compacted     bool  // every record needs a key
	logAppendTime bool  // the broker's time replaces the records'
	minInSync     int
}

// rulesOf returns a topic's rules, reloading them from kfake if they may have changed.
func (c *Cluster) rulesOf(topic string) (topicRules, error) {
	altered := c.share.altered.Load()
	if known, ok := c.topics.Load(topic); ok && known.(topicRules).altered == altered {
		return known.(topicRules), nil
	}
	rules := topicRules{altered: altered}
	req := kmsg.NewPtrDescribeConfigsRequest()
	res := kmsg.NewDescribeConfigsRequestResource()
	res.ResourceType, res.ResourceName = kmsg.ConfigResourceTypeTopic, topic
	res.ConfigNames = []string{"cleanup.policy", "message.timestamp.type", "min.insync.replicas"}
	req.Resources = append(req.Resources, res)
	resp, err := c.callKfake(req)
	if err != nil {
		return rules, err
	}
	for _, cfg := range resp.(*kmsg.DescribeConfigsResponse).Resources[0].Configs {
		switch {
		case cfg.Value == nil:
		case cfg.Name == "cleanup.policy":
			rules.compacted = strings.Contains(*cfg.Value, "compact")
		case cfg.Name == "message.timestamp.type":
			rules.logAppendTime = *cfg.Value == "LogAppendTime"
		case cfg.Name == "min.insync.replicas":
			rules.minInSync, _ = strconv.Atoi(*cfg.Value) // 0 requires none
		}
	}
	c.topics.Store(topic, rules)
	return rules, nil
}

// recordLogAppendTime records that a client has set LogAppendTime. Until then,
// Fetch responses need not be decoded.
func (c *Cluster) recordLogAppendTime(name string, value *string) {
	if (name == "message.timestamp.type" || name == "log.message.timestamp.type") && value != nil && *value == "LogAppendTime" {
		c.logAppendTime.Store(true)
	}
}

// rejectedRecords maps each partition whose records violate the topic's rules
// to its error code.
type rejectedRecords map[tp]int16

// applyTopicRules validates produced records as a partition leader does, which
// kfake omits. kfake's own checks must take precedence, so an invalid batch has
// its checksum corrupted in the request frame. kfake verifies the checksum last
// and rejects the batch, and setCodes then corrects the error code.
func (c *Cluster) applyTopicRules(req *kmsg.ProduceRequest) (rejected rejectedRecords, err error) {
	for _, rt := range req.Topics {
		name := rt.Topic
		if req.Version >= 13 {
			name, _ = c.share.topicName(rt.TopicID)
		}
		if name == "" {
			continue
		}
		rules, err := c.rulesOf(name)
		if err != nil {
			return nil, err
		}
		for _, rp := range rt.Partitions {
			batch := rp.Records
			if len(batch) < batchHead || batch[16] != 2 {
				continue // kfake rejects it
			}
			code := rules.check(batch)
			if code == 0 && !rules.logAppendTime || binary.BigEndian.Uint32(batch[batchCRC:]) != batchSum(batch) {
				continue
			}
			if code == 0 {
				binary.BigEndian.PutUint64(batch[batchMaxTime:], uint64(time.Now().UnixMilli()))
				binary.BigEndian.PutUint32(batch[batchCRC:], batchSum(batch))
				continue
			}
			batch[batchCRC]++
			if rejected == nil {
				rejected = make(rejectedRecords)
			}
			rejected[tp{rt.Topic + string(rt.TopicID[:]), rp.Partition}] = code
		}
	}
	return rejected, nil
}

// check returns the error code for a batch, or 0.
func (rules topicRules) check(batch []byte) int16 {
	latest := time.UnixMilli(int64(binary.BigEndian.Uint64(batch[batchMaxTime:])))
	switch {
	case rules.compacted && lacksKey(batch):
		return kerr.InvalidRecord.Code
	case !rules.logAppendTime && time.Until(latest) > maxAhead:
		return kerr.InvalidTimestamp.Code
	}
	return 0
}

// tp is a partition in a Produce, which identifies the topic by name or by ID.
type tp struct {
	topic     string
	partition int32
}

// setCodes sets the real error codes for the batches that applyTopicRules corrupted.
func (rejected rejectedRecords) setCodes(resp *kmsg.ProduceResponse) {
	for i := range resp.Topics {
		rt := &resp.Topics[i]
		for j := range rt.Partitions {
			rp := &rt.Partitions[j]
			if code := rejected[tp{rt.Topic + string(rt.TopicID[:]), rp.Partition}]; code != 0 && rp.ErrorCode == kerr.CorruptMessage.Code {
				rp.ErrorCode, rp.ErrorMessage = code, kmsg.StringPtr(kerr.ErrorForCode(code).Error())
			}
		}
	}
}

func batchSum(batch []byte) uint32 {
	return crc32.Checksum(batch[batchAttrs:], crc32.MakeTable(crc32.Castagnoli))
}

// handleFetch marks the batches of topics with LogAppendTime, which kfake does not do.
// Readers then use the time of the batch, set by applyTopicRules, instead of that of
// each record. It also restores aborted transactions, shows compaction, delays the
// errors for deleted topics, enforces quotas, and rotates the partitions of a session.
func handleFetch(c *conn, r *request) (kmsg.Response, action) {
	if r.decode() != nil {
		return nil, hangup
	}
	req := r.req.(*kmsg.FetchRequest)
	quota := c.fetchQuota(r)
	isReadCommitted := req.IsolationLevel == 1
	hasDeletedTopic := c.cluster.topicDeleted.Load()
	needsCorrection := isReadCommitted || hasDeletedTopic || c.cluster.logAppendTime.Load() || c.cluster.cleaner.hasCompacted()
	order := c.node.fetchOrders.arrange(req)
	if quota == nil && !needsCorrection && !usesFetchSession(req) {
		return nil, pass
	}
	req.MaxBytes = quota.maxBytes(req.MaxBytes)
	kresp, err := c.call(req)
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.FetchResponse)
	if isReadCommitted && c.restoreAborted(resp) != nil {
		return nil, hangup
	}
	c.cluster.showCompaction(resp)
	if hasDeletedTopic {
		c.delayUnknownTopic(resp)
	}
	if millis := quota.charge(c.cluster.clock.now(), resp); millis > 0 {
		resp.ThrottleMillis, resp.Topics = millis, nil
	}
	c.node.fetchOrders.advance(order, req, resp)
	if !c.cluster.logAppendTime.Load() {
		return resp, respond
	}
	for _, rt := range resp.Topics {
		name := rt.Topic
		if resp.Version >= 13 {
			name, _ = c.cluster.share.topicName(rt.TopicID)
		}
		for _, rp := range rt.Partitions {
			if err := c.cluster.markLogAppendTime(name, rp.RecordBatches); err != nil {
				return nil, hangup
			}
		}
	}
	return resp, respond
}

// markLogAppendTime marks batches in place if their topic has LogAppendTime.
func (c *Cluster) markLogAppendTime(topic string, batches []byte) error {
	if !c.logAppendTime.Load() || topic == "" || len(batches) < batchHead {
		return nil
	}
	rules, err := c.rulesOf(topic)
	if err != nil || !rules.logAppendTime {
		return err
	}
	for len(batches) >= batchHead {
		size := 12 + int(binary.BigEndian.Uint32(batches[8:]))
		if size > len(batches) {
			return nil // the last batch in the response is truncated
		}
		batch := batches[:size]
		if !isMarker(batch) {
			batch[batchAttrs+1] |= 0x08
			binary.BigEndian.PutUint32(batch[batchCRC:], batchSum(batch))
		}
		batches = batches[size:]
	}
	return nil
}

// lacksKey reports whether a batch has a record without a key.
func lacksKey(batch []byte) bool {
	b, _ := decodeBatch(batch)
	return slices.ContainsFunc(b.records, func(r kmsg.Record) bool { return r.Key == nil })
}
