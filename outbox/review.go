package outbox

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/sqltext"
)

const reviewEvery = 100 * time.Millisecond

// review looks for reasons to lower the floor, if that is due. A relay with no gaps and no waiting rows
// sends no statement for it.
func (s *sendingWorker) review(ctx context.Context) (wasDue bool, _ error) {
	if time.Since(s.reviewedAt) < reviewEvery {
		return false, nil
	}
	if due := s.skipped.due(); len(due) > 0 {
		if err := s.lookUpSoon(ctx, due); err != nil {
			return true, err
		}
		writable := slices.DeleteFunc(due, func(topic string) bool { return !s.isWritable(topic) })
		s.releaseTopics(writable)
	}
	s.reviewedAt = time.Now()
	return true, s.step(ctx, opSelect, func(ctx context.Context) error {
		if err := s.reviewHolds(ctx, maxListed); err != nil {
			return err
		}
		if err := s.findStrays(ctx); err != nil {
			return err
		}
		s.settleGaps(ctx)
		return nil
	})
}

// releaseTopics stops skipping the topics, and rewinds the floor to their waiting rows.
func (s *sendingWorker) releaseTopics(topics []string) {
	for _, topic := range topics {
		s.skipped.remove(topic)
		if rows, ok := s.holds.releaseTopic(topic); ok {
			s.floor.rewind(rows)
		}
	}
}

// reviewHolds notices rows that were put back or discarded, among the next n holds.
func (s *sendingWorker) reviewHolds(ctx context.Context, n int) error {
	for ; n > 0; n -= maxListed {
		now, err := s.store.headsOf(ctx, s.at, s.holds.watchedIDs())
		if err != nil {
			return err
		}
		for _, rows := range s.holds.review(now) {
			s.floor.rewind(rows)
			s.reviewedAt = time.Time{} // others may have been put back with it
		}
	}
	if s.holds.isEmpty() {
		s.floor.gaps.pageEnds = nil
	}
	return nil
}

// findStrays starts the survey over if the last count has found a stray. It examines the first row of each topic in that
// count, most of which have been sent since.
func (s *sendingWorker) findStrays(ctx context.Context) error {
	var ids []int64
	firsts := s.counted.Swap(nil)
	if firsts != nil {
		ids = slices.DeleteFunc(*firsts, func(id int64) bool { return !s.floor.isStray(id) })
	}
	found, err := s.store.headsOf(ctx, s.at, ids)
	if i := slices.IndexFunc(found, func(r head) bool { return !s.mustWait(r) }); i >= 0 {
		s.startOver(found[i].id)
	}
	return err
}

// startOver discards the survey because of a stray, so that the next poll begins at the lowest ID.
func (s *sendingWorker) startOver(stray int64) {
	s.log(kgo.LogLevelInfo, "a row has an ID that the relay has passed, so it reads the table from the start", "id", stray)
	s.survey = newSurvey(s.store.table.Dialect)
}

// settleGaps queries PostgreSQL for a proof that gaps are final, if one is due: see writers. The first proof comes
// before any poll, so that the rows that other relays have sent do not become gaps. Without a proof, the relay is only
// slower.
func (s *sendingWorker) settleGaps(ctx context.Context) {
	isNeeded := len(s.floor.gaps.list) > 0 || s.writers.dueAt.IsZero()
	if s.store.table.Dialect != sqltext.Postgres || !isNeeded || time.Now().Before(s.writers.dueAt) {
		return
	}
	final, err := s.writers.prove(ctx, s.store, s.floor.top)
	s.floor.settle(final)
	if err != nil && ctx.Err() == nil {
		s.log(s.warnings.Level("pg_locks"), "cannot read pg_locks; polls may be slow while many rows wait or a snapshot is open", "err", err)
	}
}
