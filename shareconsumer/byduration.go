package shareconsumer

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/share/groupconfig"
)

// With share.auto.offset.reset=by_duration, a group has no start offset in a partition until that has a record which
// is recent enough. Kafka fails the partition's fetches with OFFSET_NOT_AVAILABLE meanwhile. Nothing is wrong, although
// the code's description speaks of a leader election.

// offsetReset is what the consumer knows of the group's share.auto.offset.reset. It is read only while fetches keep
// failing with OFFSET_NOT_AVAILABLE, and at most once a minute. protocol.mu guards it.
type offsetReset struct {
	requestedAt  time.Time
	isByDuration bool
	isDenied     bool // the consumer lacks the ACL to read it
}

// causeOf returns what to report for a failed fetch from a partition, or nil if the partition is only quiet. mu is held.
func (pr *protocol) causeOf(p *sharePartition, err error) error {
	if !errors.Is(err, kerr.OffsetNotAvailable) {
		return err
	}
	reset := &pr.offsetReset
	isRepeated := p.failures > 0
	isStale := time.Since(reset.requestedAt) >= time.Minute
	if isRepeated && isStale {
		reset.requestedAt = time.Now()
		pr.work.Go(pr.learnOffsetReset)
	}
	switch {
	case reset.isByDuration:
		return nil
	case reset.isDenied:
		return fmt.Errorf("cannot read %s without the DESCRIBE_CONFIGS ACL on the group; if it is by_duration, the partition only has no record that is recent enough: %w", groupconfig.Start.Name, err)
	}
	return err
}

// learnOffsetReset reads the setting. If no broker responds, the last value stays. mu is not held.
func (pr *protocol) learnOffsetReset() {
	ctx, cancel := context.WithTimeout(pr.closing, query.CheckTimeout)
	defer cancel()
	settings, err := pr.settings.Describe(ctx, groupconfig.Start.Name)
	pr.mu.Lock()
	defer pr.mu.Unlock()
	pr.offsetReset.isDenied = errors.Is(err, kerr.GroupAuthorizationFailed)
	if value := settings[groupconfig.Start.Name].Value; value != nil {
		pr.offsetReset.isByDuration = strings.HasPrefix(*value, "by_duration")
	}
}
