package txntest

import (
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// storeFetchWithin is storeFetch for a client that relies on MaxBytes, which kfake
// ignores, to stay within its quota. It acquires the records of one partition
// batch by batch, and assumes that the next batch is as large as the last.
func storeFetchWithin(call callFunc, group string, like *kmsg.ShareFetchRequest, parts []sharePart) (*kmsg.ShareFetchResponse, error) {
	step := *like
	step.MaxRecords, step.BatchSize = 1, 0
	resp, err := storeFetch(call, group, &step, parts)
	if err != nil {
		return nil, err
	}
	part, got := firstAcquired(resp)
	for left := int64(like.MaxRecords) - 1; got != nil && left > 0; left -= int64(step.MaxRecords) {
		batches := splitBatches(got.Records)
		if len(batches) == 0 { // only offsets without records
			break
		}
		last := batches[len(batches)-1]
		rest := lastOffset(last) - got.AcquiredRecords[len(got.AcquiredRecords)-1].LastOffset
		if rest <= 0 && len(got.Records)+len(last) > int(like.MaxBytes) {
			break
		}
		step.MaxRecords = int32(min(max(rest, 1), left))
		next, err := storeFetch(call, group, &step, []sharePart{part})
		if err != nil {
			return nil, err
		}
		_, more := firstAcquired(next)
		if more == nil {
			break
		}
		got.AcquiredRecords = append(got.AcquiredRecords, more.AcquiredRecords...)
		for _, batch := range splitBatches(more.Records) {
			if lastOffset(batch) > lastOffset(last) && hasAcquired(batch, more.AcquiredRecords) {
				got.Records = append(slices.Clip(got.Records), batch...)
			}
		}
	}
	return resp, nil
}

// hasAcquired reports whether a batch has some of the acquired offsets. kfake also
// returns the batches between them, however many there are.
func hasAcquired(batch []byte, acquired []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord) bool {
	return slices.ContainsFunc(acquired, func(r kmsg.ShareFetchResponseTopicPartitionAcquiredRecord) bool {
		return r.FirstOffset <= lastOffset(batch) && r.LastOffset >= int64(binary.BigEndian.Uint64(batch))
	})
}

// firstAcquired returns the first partition with acquired records, or nil.
func firstAcquired(resp *kmsg.ShareFetchResponse) (sharePart, *kmsg.ShareFetchResponseTopicPartition) {
	for _, t := range resp.Topics {
		for i := range t.Partitions {
			if p := &t.Partitions[i]; len(p.AcquiredRecords) > 0 {
				return sharePart{t.TopicID, p.Partition}, p
			}
		}
	}
	return sharePart{}, nil
}

// splitBatches splits records from kfake, which returns only whole batches.
func splitBatches(records []byte) (batches [][]byte) {
	for len(records) >= batchHead {
		size := 12 + int(binary.BigEndian.Uint32(records[8:]))
		batches, records = append(batches, records[:size]), records[size:]
	}
	return batches
}

func lastOffset(batch []byte) int64 {
	const lastOffsetDelta = 23
	return int64(binary.BigEndian.Uint64(batch)) + int64(binary.BigEndian.Uint32(batch[lastOffsetDelta:]))
}
