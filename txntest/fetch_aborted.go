package txntest

import (
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// restoreAborted corrects kfake's response to a read_committed Fetch. When the response reaches the request's
// MaxBytes, kfake returns the batches of the partition that it is reading without their aborted transactions
// (TestKfakeOmitsAbortedTransactionsAtMaxBytes). The consumer would take the aborted records for committed ones.
//
// That partition is the last of its topic. It can be in any topic, because the order of a fetch session can
// return to an earlier topic. The size of the response does not tell whether it has reached MaxBytes, because kfake
// also counts batches that it leaves out.
func (c *conn) restoreAborted(resp *kmsg.FetchResponse) error {
	for _, rt := range resp.Topics {
		if len(rt.Partitions) == 0 {
			continue
		}
		last := &rt.Partitions[len(rt.Partitions)-1]
		if !mayLackAborted(last) {
			continue
		}
		again, err := c.fetchAgain(resp.Version, rt, last)
		if err != nil {
			return err
		}
		last.AbortedTransactions = again.AbortedTransactions
		if again.ErrorCode != 0 {
			// The leader or the log start offset has just moved. The client's next Fetch finds that out.
			last.RecordBatches = []byte{}
		}
	}
	return nil
}

// mayLackAborted reports whether a size limit has cut a partition short, with transactional batches but no
// aborted transactions.
func mayLackAborted(rp *kmsg.FetchResponseTopicPartition) bool {
	if len(rp.RecordBatches) == 0 || len(rp.AbortedTransactions) > 0 {
		return false
	}
	batches := splitBatches(rp.RecordBatches)
	isCutShort := lastOffset(batches[len(batches)-1])+1 < rp.LastStableOffset
	return isCutShort && slices.ContainsFunc(batches, isTransactional)
}

func isTransactional(batch []byte) bool { return batch[batchAttrs+1]&transactionalBatch != 0 }

// fetchAgain fetches the same batches of one partition, outside the client's fetch session. It limits only the
// partition's size, which kfake handles correctly.
func (c *conn) fetchAgain(version int16, rt kmsg.FetchResponseTopic, rp *kmsg.FetchResponseTopicPartition) (*kmsg.FetchResponseTopicPartition, error) {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition = rp.Partition
	p.FetchOffset = max(firstOffset(rp.RecordBatches), rp.LogStartOffset) // DeleteRecords can end within a batch
	p.PartitionMaxBytes = int32(len(rp.RecordBatches))
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.IsolationLevel, req.MaxBytes = version, 1, math.MaxInt32
	req.Topics = []kmsg.FetchRequestTopic{{Topic: rt.Topic, TopicID: rt.TopicID, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	resp, err := c.call(req)
	if err != nil {
		return nil, err
	}
	return &resp.(*kmsg.FetchResponse).Topics[0].Partitions[0], nil
}
