package group

import (
	"context"
	"fmt"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

const (
	metadataSetting      = "offset.metadata.max.bytes"
	defaultMetadataBytes = 4096
	maxMetadataBytes     = 32767 // the longest string in Kafka's records

	// The coordinator writes the offsets of a request as one batch, which may have 1 MiB by default.
	maxRequestBytes = 512 << 10
	minRequestBytes = 16 << 10
)

// limits is how much the group's coordinator is believed to accept.
type limits struct {
	metadataBytes int  // the limit for the metadata of one offset
	wasRejected   bool // metadataBytes was lowered after a rejection, and the broker's setting no longer replaces it
	requestBytes  int  // the limit for the offsets of one request
}

// FitsGaps reports whether the metadata of an offset can be stored. It does not block.
func (s *Source) FitsGaps(o scheduler.Offset) (fits bool) {
	if s.cfg.Changelog != "" {
		o.Checkpoint = anyCheckpoint
	}
	s.withAssignment(o.Partition, func(_ *membership, a *assignment) {
		fits = len(a.encode(o, a.linked.Latest())) <= s.limits.metadataBytes
	})
	return fits
}

// describeMetadataLimit reads the limit for metadata from the coordinator's settings. That needs DESCRIBE_CONFIGS on
// the cluster. Without that ACL, lowerMetadataLimit finds a limit.
func (ms *membership) describeMetadataLimit() {
	ctx, cancel := context.WithTimeout(ms.ctx, query.CheckTimeout)
	defer cancel()
	node, err := ms.tc.Coordinator(ctx, transport.GroupCoordinator(ms.cfg.Group))
	if err != nil {
		return
	}
	settings, _ := query.DescribeConfigs(ctx, ms.tc, transport.Node(node), kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(node)), metadataSetting)
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if n, ok := settings.Int(metadataSetting); ok && !ms.limits.wasRejected {
		ms.limits.metadataBytes = int(min(n, maxMetadataBytes))
	}
}

// lowerMetadataLimit sets the limit to at most half of a size that the coordinator has rejected, so that only a few
// transactions abort until the gaps fit. It returns err with advice for the operator.
//
// Gaps that are stored already are sent regardless. If the broker's limit was lowered below their size,
// commits fail until it is raised, because dropping them would duplicate output.
func (s *Source) lowerMetadataLimit(size int, err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.limits.metadataBytes = min(s.limits.metadataBytes, size/2)
	s.limits.wasRejected = true
	return fmt.Errorf("new gaps are now limited to %d bytes of metadata; if this error persists, raise the brokers' %s to at least %d: %w",
		s.limits.metadataBytes, metadataSetting, size, err)
}

// lowerRequestLimit sets the limit to half of a size that the coordinator has rejected. That adapts to a cluster whose
// limit for a batch is below the default.
func (s *Source) lowerRequestLimit(size int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if size > minRequestBytes {
		s.limits.requestBytes = max(minRequestBytes, size/2)
	}
}
