package member

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/wait"
)

// A partition's oldest unprocessed record is usually in the scheduler. But a member that is paused, or
// busy with other partitions, may hold none while hours of records wait in the broker. So if a partition
// has lag, and the member has fetched nothing of it for backlogInterval, it looks up the next record.
//
// Counting from when the lag appeared was rejected. The lag may be only a transaction marker or aborted
// records, and a restart would make an old backlog look new.
const (
	backlogInterval = 2 * time.Second
	backlogTimeout  = 5 * time.Second
)

// Lookups share the member's fetch quota, and the connection on which commits read the claim log. Without
// a limit, a member that works off a backlog in many partitions could read much of its input twice. So it
// sends one fetch at a time, within a budget. Brokers return whole batches, and later intervals pay for the
// excess.
const (
	lookupBudget = 64 << 10         // bytes per backlogInterval
	failureCost  = 5 * lookupBudget // a denied or throttled fetch would only fail again
)

// backlogSearcher looks up the first unfetched record of partitions.
type backlogSearcher struct {
	tc     *transport.Client
	budget int // the bytes that it may still fetch in this interval; negative if it has fetched too much
}

// dated is the offset of a record, and the time since which that record has been waiting.
type dated struct {
	offset int64
	since  time.Time // zero if no record is known at the offset
}

// date returns a record's offset with its timestamp. If that is missing or in the future, it uses the current
// time, so that the age still grows.
func date(offset int64, timestamp time.Time) dated {
	now := time.Now()
	if timestamp.UnixMilli() <= 0 || timestamp.After(now) {
		timestamp = now
	}
	return dated{offset: offset, since: timestamp}
}

// backlog is the state of the search for a partition's first unfetched record.
type backlog struct {
	dated // the offset that the search has reached, and the time of the record there

	from    int64 // the first unfetched offset when the search began; the search starts over if that changes
	isFinal bool  // the search has found a committed record, and need not be repeated
}

// Ages returns the age of the oldest unprocessed record in each of the member's topics, or 0 if there
// is none. It waits for no I/O.
func (m *Member[R]) Ages() map[string]time.Duration {
	ages := make(map[string]time.Duration)
	assigned := m.cfg.Source.Health().Ends
	for id := range assigned {
		ages[id.Topic] = 0
	}
	m.mu.Lock()
	heads := m.sched.Heads()
	previous := m.heads
	for id, b := range m.backlogs {
		if _, ok := assigned[id]; ok && !b.since.IsZero() {
			ages[id.Topic] = max(ages[id.Topic], time.Since(b.since))
		}
	}
	m.mu.Unlock()

	if m.locks != nil { // after an abort, the records wait in the consumer until the backoff is over
		for id, head := range m.locks.Heads() {
			if scheduled, ok := heads[id]; !ok || head.Offset < scheduled.Offset {
				heads[id] = head
			}
		}
	}
	current := make(map[scheduler.PartitionID]dated, len(heads))
	for id, head := range heads {
		// A record keeps its first date, or one without a usable timestamp would never get older.
		d, ok := previous[id]
		if !ok || d.offset != head.Offset {
			d = date(head.Offset, m.cfg.Source.AsRead([]R{head.Record})[0].Timestamp)
		}
		current[id] = d
		ages[id.Topic] = max(ages[id.Topic], time.Since(d.since))
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.heads = current
	return ages
}

// forgetBacklogs drops the searches that a fetch has made obsolete. m.mu is held.
func (m *Member[R]) forgetBacklogs(e scheduler.Event) {
	if fetched, ok := e.(scheduler.Fetched[R]); ok && len(m.backlogs) > 0 {
		for _, b := range fetched.Batches {
			delete(m.backlogs, scheduler.PartitionID{Topic: b.Partition.Topic, Index: b.Partition.Index})
		}
	}
}

// watchBacklog searches the quiet partitions for unfetched records in each backlogInterval, until ctx is done.
func (m *Member[R]) watchBacklog(ctx context.Context) {
	s := &backlogSearcher{tc: m.cfg.Source.Transport()}
	for wait.Sleep(ctx, backlogInterval) {
		s.budget = min(s.budget, 0) + lookupBudget // a debt carries over, but unused bytes do not
		quiet := m.updateBacklogs()
		if len(quiet) > 0 {
			m.searchBacklogs(ctx, s, quiet)
		}
	}
}

// updateBacklogs gives m.backlogs an entry for exactly those assigned partitions of which the member holds no
// record. It returns the entries that were there before. A fetch deletes its partitions' entries, so these
// partitions are quiet: the member has fetched nothing of them since the last call.
func (m *Member[R]) updateBacklogs() (quiet map[scheduler.PartitionID]*backlog) {
	empty := m.cfg.Source.Health().Ends
	m.mu.Lock()
	defer m.mu.Unlock()
	for id := range m.sched.Heads() {
		delete(empty, id)
	}
	quiet = make(map[scheduler.PartitionID]*backlog)
	all := make(map[scheduler.PartitionID]*backlog)
	for id := range empty {
		if b := m.backlogs[id]; b != nil {
			quiet[id] = b
		} else {
			all[id] = new(backlog)
		}
	}
	maps.Copy(all, quiet)
	m.backlogs = all
	return quiet
}

// searchBacklogs continues the search in each quiet partition. If the brokers do not respond, it keeps the last
// results, so an age grows during an outage. The source reports the outage itself.
func (m *Member[R]) searchBacklogs(ctx context.Context, s *backlogSearcher, quiet map[scheduler.PartitionID]*backlog) {
	ctx, cancel := context.WithTimeout(ctx, backlogTimeout)
	defer cancel()
	unfetched, err := m.cfg.Source.Unfetched(ctx)
	if err != nil {
		return
	}
	for id, b := range quiet { // in random order, so that no partition always gets the budget
		next := *b
		err := s.search(ctx, &next, id, unfetched[id])
		if err == nil || b.since.IsZero() {
			m.mu.Lock()
			*b = next
			m.mu.Unlock()
		}
	}
}

// search finds the first record in span that is neither a marker nor aborted. After an error, or when the
// budget is spent, the next search continues where this one has stopped.
func (s *backlogSearcher) search(ctx context.Context, b *backlog, id scheduler.PartitionID, span Span) error {
	if b.from != span.From || span.From >= span.To {
		*b = backlog{from: span.From, dated: dated{offset: span.From}}
	}
	for fetches := 0; !b.isFinal && b.offset < span.To && s.budget > 0; fetches++ {
		before := b.offset
		// A marker and then a record is the common case. Only aborted transactions are worth larger fetches.
		oneBatch := fetches < 2
		if err := s.advance(ctx, b, id, oneBatch); err != nil {
			s.budget -= failureCost
			s.tc.RefreshTopics(id.Topic)
			return err
		}
		if b.offset == before {
			break
		}
	}
	return nil
}

// advance fetches once at b.offset, and moves b to the first record or past the offsets without one.
func (s *backlogSearcher) advance(ctx context.Context, b *backlog, id scheduler.PartitionID, oneBatch bool) error {
	topic, err := s.tc.Topic(ctx, id.Topic)
	if err != nil {
		return err
	}
	if int(id.Index) >= len(topic.Partitions) || topic.Partitions[id.Index].Leader < 0 {
		return kerr.LeaderNotAvailable
	}
	leader := topic.Partitions[id.Index].Leader
	at := transport.Position{Topic: id.Topic, Partition: id.Index, Offset: b.offset}
	resp, err := s.tc.FetchCommitted(ctx, leader, at, oneBatch)
	if errors.Is(err, kerr.OffsetOutOfRange) {
		start, res := query.Offset(ctx, s.tc, leader, id.Topic, id.Index, request.Earliest, request.ReadUncommitted)
		if res.Err == nil {
			b.dated = dated{offset: max(b.offset, start)}
		}
		return res.Err
	}
	if err != nil {
		return err
	}
	s.budget -= len(resp.RecordBatches)
	fetched, next := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
		Offset: b.offset, IsolationLevel: kgo.ReadCommitted(), Topic: id.Topic, Partition: id.Index,
	}, resp, kgo.DefaultDecompressor(), nil)
	switch {
	case len(fetched.Records) > 0:
		first := fetched.Records[0]
		b.dated = date(first.Offset, first.Timestamp)
		b.isFinal = true
	case next > b.offset: // the fetch had only markers and aborted records
		b.dated = dated{offset: next}
	case resp.HighWatermark > b.offset && b.since.IsZero(): // an open transaction or a damaged batch blocks the partition
		batch, err := s.tc.BatchAt(ctx, leader, at)
		if err != nil {
			return err
		}
		s.budget -= len(batch.Records)
		b.dated = date(b.offset, time.UnixMilli(batch.MaxTimestamp))
	}
	return nil
}
