package replaytag

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// EarlierHeader is the key under which a record that was sent again names each of its earlier copies.
	EarlierHeader = "__ktxn.replay.earlier"

	// ProducerHeader is the key under which a replayed record names the producer ID of the replay.
	//
	// Suppose that an application requeues a replayed record, with its key, value and headers. The origin's
	// checksum still matches, so an inbox would skip the requeued record as one more copy. But no forwarder
	// can keep the record's producer ID.
	//
	// The key begins with EarlierHeader, so the replay of a dead letter removes both by that prefix.
	//
	// Topics can hold stranded copies that were sent again with one more EarlierHeader, but with the
	// ProducerHeader of the previous copy. That header names another producer ID, although the record is a
	// true copy. The value therefore counts the record's EarlierHeaders, and is out of date once the record
	// has more.
	ProducerHeader = EarlierHeader + ".producer"
)

// ProducerHeaderFor returns the header that confines the origin of r to a record with a producer ID. The other
// headers of r must be final.
func ProducerHeaderFor(r *kgo.Record, producerID int64) kgo.RecordHeader {
	return kgo.RecordHeader{Key: ProducerHeader, Value: fmt.Appendf(nil, "1:%d:%d", producerID, countEarlier(r))}
}

// isForwarded reports whether the headers of r name another producer than the one that has written r.
func isForwarded(r *kgo.Record) bool {
	for _, h := range slices.Backward(r.Headers) {
		if h.Key == ProducerHeader {
			producerID, earlier, isValid := parseProducer(string(h.Value))
			isCurrent := isValid && countEarlier(r) <= earlier
			return isCurrent && producerID != r.ProducerID
		}
	}
	return false
}

func parseProducer(value string) (producerID int64, earlier int, isValid bool) {
	fields := strings.Split(value, ":")
	if len(fields) != 3 || fields[0] != "1" {
		return 0, 0, false
	}
	producerID, badID := strconv.ParseInt(fields[1], 10, 64)
	earlier, badCount := strconv.Atoi(fields[2])
	return producerID, earlier, badID == nil && badCount == nil
}

func countEarlier(r *kgo.Record) (n int) {
	for _, h := range r.Headers {
		if h.Key == EarlierHeader {
			n++
		}
	}
	return n
}
