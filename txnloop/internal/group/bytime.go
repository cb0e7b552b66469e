package group

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
)

// offsetsByTime returns the offset at which each pending partition with a start time begins. It takes the leader's
// result if there is one, and otherwise runs a timeSearch.
func (r *resolver) offsetsByTime(ctx context.Context, topics map[string]query.Topic) map[partitionKey]int64 {
	newest := r.list(ctx, func(_ partitionKey, o startOffset) (int64, bool) { return request.MaxTimestamp, o.hasStartTime() })
	now := time.Now()
	byLeader := r.list(ctx, func(key partitionKey, o startOffset) (int64, bool) {
		return o.startTime(newest[key], now), o.hasStartTime()
	})

	offsets := make(map[partitionKey]int64)
	var searches []*timeSearch
	for key, found := range byLeader {
		if found.offset >= 0 {
			offsets[key] = found.offset
			continue
		}
		s := &timeSearch{
			key:    key,
			log:    query.NewReader(r.ms.tc, key.topic, topics[key.topic].ID),
			millis: r.pending[key].startTime(newest[key], now),
			newest: -1,
		}
		s.start, s.end = r.boundsOf(key)
		if record, isListed := newest[key]; isListed && record.offset >= s.start {
			s.newest = record.timestamp
		}
		searches = append(searches, s)
	}
	if r.err == nil {
		r.err = r.ms.searchByTime(ctx, searches)
	}
	for _, s := range searches {
		offsets[s.key] = s.offset
	}
	return offsets
}

// startTime returns the time at which a partition starts, in Unix milliseconds. A lookback counts from the partition's
// newest record, or from now if the timestamp of that is not known.
func (o startOffset) startTime(newest listed, now time.Time) int64 {
	if o.at != atLookback {
		return o.at
	}
	from := newest.timestamp
	if from <= 0 {
		from = now.UnixMilli()
	}
	return max(1, from-o.lookback.Milliseconds())
}

// timeSearch finds where a partition starts, if its leader has found no record for the start time.
//
// Usually all records are older, as with AfterMilli(now), and the partition starts at its end. But in a compacted topic,
// the lookup can miss records that exist (see [query.Reader.FirstSince]), and starting at the end would skip them all.
// So the search compares the start time with the log's newest timestamp, and scans the log if that is recent enough.
type timeSearch struct {
	key        partitionKey
	log        query.Reader
	millis     int64 // the start time, in Unix milliseconds
	start, end int64 // the offsets at which the log starts and ends
	newest     int64 // the log's highest timestamp, or negative if it is not known

	offset int64 // the result: where the partition starts
}

// concurrentSearches bounds the memory of searches, since each fetch returns up to a megabyte.
const concurrentSearches = 16

// searchByTime sets the offset of each search. It fails if it cannot tell whether a partition has recent records.
func (ms *membership) searchByTime(ctx context.Context, searches []*timeSearch) error {
	checks, checking := errgroup.WithContext(ctx)
	checks.SetLimit(concurrentSearches)
	for _, s := range searches {
		checks.Go(func() error { return s.learnNewest(checking) })
	}
	if err := checks.Wait(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, query.CheckTimeout) // the member must get on with its rebalance
	defer cancel()
	var scans errgroup.Group
	scans.SetLimit(concurrentSearches)
	for _, s := range searches {
		s.offset = s.end
		if s.newest >= s.millis {
			scans.Go(func() error {
				ms.scan(ctx, s)
				return nil
			})
		}
	}
	return scans.Wait()
}

// learnNewest takes the timestamp of the log's last batch if the leader has not listed the highest one. That happens
// before Kafka 3.0, and while the newest record is in an open transaction.
func (s *timeSearch) learnNewest(ctx context.Context) (err error) {
	isEmpty := s.start == s.end
	if s.newest >= 0 || isEmpty {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, query.CheckTimeout)
	defer cancel()
	s.newest, err = s.log.TimeBefore(ctx, s.key.index, s.end)
	if err != nil {
		return fmt.Errorf("looking for the start time: %w", err)
	}
	return nil
}

// scan finds the first recent record. If it cannot finish, the partition starts where it has got to, which skips nothing.
func (ms *membership) scan(ctx context.Context, s *timeSearch) {
	var err error
	s.offset, err = s.log.ScanSince(ctx, s.key.index, s.start, s.end, s.millis)
	if err != nil {
		ms.tc.Logger().Log(kgo.LogLevelWarn, "the broker cannot find the start time in this topic, so the partition may start with older records",
			"group", ms.cfg.Group, "topic", s.key.topic, "partition", s.key.index, "offset", s.offset, "err", err)
	}
}
