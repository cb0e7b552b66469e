package sharesink_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// The input reaches beyond Kafka's default window.
const kafkaWindow, beyondKafkaWindow = 2000, 3000

// onKafka runs a test on a real broker, with a RetryFor that the real clock can wait for.
func onKafka(t *testing.T, test func(*tolerant)) {
	t.Helper()
	runOn(t, kafka44, 1, func(k *kit) {
		s := newTolerant(k, k.atLeastOnce(), "put")
		s.cfg.RetryFor, s.cfg.MaxBackoff = 2*time.Second, 100*time.Millisecond
		s.produceInBatches(beyondKafkaWindow)
		test(s)
	})
}

// requireOnlyPoisonDiscarded waits until the sink has finished its input.
func (s *tolerant) requireOnlyPoisonDiscarded(db *bulkStore) {
	s.Helper()
	s.eventually(func() bool {
		accepted, discarded, _ := s.hooks.sum()
		return accepted+discarded >= s.sent
	}, "the sink finishes all records")
	good, poison := once("", 0, s.sent), []string(nil)
	for n := range s.sent {
		if db.isPoison(n) {
			delete(good, fmt.Sprint(n))
			poison = append(poison, fmt.Sprint("0:", n))
		}
	}
	s.stop()
	require.Equal(s, good, db.stored)
	require.ElementsMatch(s, poison, discardedIn(&s.log))
}

func TestSinkWithAPrimaryKeyGetsPastABadRecordOnKafka(t *testing.T) {
	onKafka(t, func(s *tolerant) {
		db := &bulkStore{isPoison: between(3, 4)}
		s.start(db.insert)
		s.requireOnlyPoisonDiscarded(db)
	})
}

// The outage begins when only the spares of the window are left, and lasts until each has failed twice.
func TestOutageAfterKafkasWindowHasFilledLosesNothing(t *testing.T) {
	onKafka(t, func(s *tolerant) {
		const spares = 16
		var written, failures int // only the task uses them
		db := &bulkStore{isPoison: between(0, 1)}
		s.start(func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			db.isDown.Store(written >= kafkaWindow-1-spares && failures < 2*spares)
			err := db.insert(ctx, tc, rs)
			if err == nil {
				written += len(rs)
			} else if db.isDown.Load() && !db.isPoison(numberOf(rs[0])) {
				failures++
			}
			return err
		})
		s.requireOnlyPoisonDiscarded(db)
		require.Equal(s, 2*spares, failures)
	})
}
