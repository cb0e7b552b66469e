package sharesink_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// briefShard stores the even records below 20. It is up only for one second, from the first write after dueAt.
// Record 0 is poison.
type briefShard struct {
	dueAt time.Time

	mu            sync.Mutex
	upAt          time.Time
	poisonWhileUp int // writes of record 0
}

func (sh *briefShard) write(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	hasPoison := slices.ContainsFunc(rs, func(r *shareconsumer.Record) bool { return numberOf(r) == 0 })
	needsShard := slices.ContainsFunc(rs, func(r *shareconsumer.Record) bool { return numberOf(r) < 20 && numberOf(r)%2 == 0 })
	if needsShard && !hasPoison && sh.upAt.IsZero() && time.Now().After(sh.dueAt) {
		sh.upAt = time.Now()
	}
	isUp := time.Since(sh.upAt) < time.Second
	if hasPoison && isUp {
		sh.poisonWhileUp++
	}
	if hasPoison || needsShard && !isUp {
		return errDown
	}
	return nil
}

// The records arrive one by one, so their backoffs of ten seconds end at different times.
func TestRecordsInALongBackoffDoNotMissABriefRecovery(t *testing.T) {
	withSmallWindow(t, func(s *tolerant) {
		shard := &briefShard{dueAt: time.Now().Add(45 * time.Second)}
		s.start(shard.write)
		for range 200 {
			s.produce(1)
			time.Sleep(500 * time.Millisecond) // the bubble's clock
		}
		s.requireAfter(time.Minute, 199, 1)
		s.stop()
		require.Equal(s, []string{"0:0"}, discardedIn(&s.log))
		require.Equal(s, 1, shard.poisonWhileUp, "one early retry, however many records have recovered")
	})
}
