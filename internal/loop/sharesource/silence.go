package sharesource

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
	"github.com/ktxn/ktxn/internal/share/groupconfig"
)

// A share fetch returns no offsets, so a partition behind an open transaction looks like an idle one. Only ListOffsets
// tells them apart, and a member sends it sparingly:
//
//   - It lists only silent partitions: those of which the polls since the last health check have returned nothing.
//   - It lists them every silenceInterval, in which it sends each of their leaders about 60 fetches.
//   - It lists the last stable offset only if the high watermark differs from the one that it has listed before.
//
// While it reports a transaction, it lists the offsets at each health check, so that the report ends with its cause.

// silenceInterval is how often the offsets of silent partitions are listed.
const silenceInterval = 30 * time.Second

// pollLog tells the health checks which partitions the polls have returned records of.
type pollLog struct {
	mu         sync.Mutex // guards what follows
	isPolling  bool
	hasPolled  bool                           // a poll has returned since the last call of take
	hasRecords map[scheduler.PartitionID]bool // the partitions of which those polls have returned records
}

func (l *pollLog) begin() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isPolling = true
}

func (l *pollLog) end(batches []scheduler.Batch[*Record]) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isPolling = false
	l.hasPolled = true
	if l.hasRecords == nil {
		l.hasRecords = make(map[scheduler.PartitionID]bool)
	}
	for _, b := range batches {
		l.hasRecords[b.Partition] = true
	}
}

// take returns the partitions that had records since the last call, and whether the member has wanted any.
func (l *pollLog) take() (hasRecords map[scheduler.PartitionID]bool, wantsRecords bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	hasRecords = l.hasRecords
	wantsRecords = l.isPolling || l.hasPolled
	l.hasRecords = nil
	l.hasPolled = false
	return hasRecords, wantsRecords
}

// silence is what the health checks remember of the silent partitions. Only their goroutine uses it.
type silence struct {
	partitions  map[scheduler.PartitionID]silentPartition
	listedAt    time.Time
	isReporting bool // the last check has returned an error
}

// silentPartition is a partition of which no poll has returned a record since its offsets were listed.
type silentPartition struct {
	stable int64 // the last stable offset
	heldBy sources.OpenTransaction
}

// checkSilence returns an error if an open transaction has long held back the fetches from an assigned partition.
func (s *Source) checkSilence(ctx context.Context) error {
	w := &s.silence
	hasRecords, wantsRecords := s.polls.take()
	maps.DeleteFunc(w.partitions, func(id scheduler.PartitionID, _ silentPartition) bool { return hasRecords[id] })
	isDue := wantsRecords && time.Since(w.listedAt) >= silenceInterval
	if !isDue && !w.isReporting {
		return nil
	}
	silent := s.Health().Ends
	maps.DeleteFunc(silent, func(id scheduler.PartitionID, _ int64) bool { return hasRecords[id] })
	if len(silent) == 0 {
		w.isReporting = false
		return nil
	}
	w.listedAt = time.Now()
	err := s.observeSilent(ctx, silent)
	if err != nil && !w.isReporting && !s.readsCommitted(ctx) {
		err = nil
	}
	w.isReporting = err != nil
	return err
}

// observeSilent lists the offsets of the silent partitions, and returns the error of one that has long been held
// back. It forgets all other partitions.
func (s *Source) observeSilent(ctx context.Context, silent map[scheduler.PartitionID]int64) (heldErr error) {
	before := s.silence.partitions
	highs := s.listEnds(ctx, request.ReadUncommitted, silent) // first, or a record in between would look unstable
	unstable := maps.Clone(highs)
	maps.DeleteFunc(unstable, func(id scheduler.PartitionID, high int64) bool { return high == before[id].stable })
	stables := s.listEnds(ctx, request.ReadCommitted, unstable)

	s.silence.partitions = make(map[scheduler.PartitionID]silentPartition)
	for id, high := range highs {
		p := before[id]
		stable, isListed := stables[id]
		if isListed {
			p.stable = stable
		}
		if err := p.heldBy.Observe(id, isListed && stable < high, stable); err != nil {
			heldErr = err
		}
		s.silence.partitions[id] = p
	}
	return heldErr
}

// listEnds returns the ends of partitions at an isolation level. It leaves out those that cannot be listed, whose
// errors the fetches report.
func (s *Source) listEnds(ctx context.Context, isolation int8, partitions map[scheduler.PartitionID]int64) map[scheduler.PartitionID]int64 {
	if len(partitions) == 0 {
		return nil
	}
	byTopic := make(map[string][]int32)
	for id := range partitions {
		byTopic[id.Topic] = append(byTopic[id.Topic], id.Index)
	}
	resp, _ := request.ListOffsets(request.Latest, isolation, request.Topics(byTopic)...).RequestWith(ctx, s.tc.LookupClient())
	if resp == nil {
		return nil
	}
	ends := make(map[scheduler.PartitionID]int64)
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode == 0 {
				ends[scheduler.PartitionID{Topic: t.Topic, Index: p.Partition}] = p.Offset
			}
		}
	}
	return ends
}

// readsCommitted reports whether open transactions hold back the group. Without the ACL for its settings, it assumes
// that they do.
func (s *Source) readsCommitted(ctx context.Context) bool {
	level, err := s.settings.IsolationLevel(ctx)
	if errors.Is(err, kerr.GroupAuthorizationFailed) {
		return true
	}
	return level == groupconfig.ReadCommitted
}
