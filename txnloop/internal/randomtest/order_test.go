package randomtest_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

// TestOrderThroughOutages gives a loop a backlog, and a database that goes down several times with plain errors. Most
// outages last long enough for a probe, and one may end at any call.
func TestOrderThroughOutages(t *testing.T) {
	const records, outages, longestOutage = 120, 4, 4 * time.Minute
	runSeeds(t, 12, func(t *testing.T, seed uint64) {
		s := calmScenario(seed, consumerGroups)
		s.partitions = setting[int32](s, "partitions", 1, 1, 2)
		s.keys = setting(s, "keys", 1, 1, 3)
		s.concurrency = option(s, txnloop.Concurrency, 1, 1, 4)
		option(s, txnloop.DeadLetters, letterTopic)
		w := newWorld(t, s)
		inputs := make([]*input, records)
		for i := range inputs {
			inputs[i] = s.plainInput(s.topics[0], s.rand.Int32N(s.partitions))
		}
		w.write(inputs)
		db := &database{world: w, outages: make(map[int]time.Duration)}
		for range outages {
			db.outages[s.rand.IntN(records/2)] = s.upTo(longestOutage)
		}

		w.startWith(txnloop.Each(db.apply))
		require.Eventually(t, db.hasAppliedAll, 2*outages*longestOutage, time.Second)
		w.shutDown()
		require.Empty(t, w.read(letterTopic))
	})
}

// database is the handler of TestOrderThroughOutages. Its fields are guarded by world.mu.
type database struct {
	*world

	outages   map[int]time.Duration // the outages that have not begun, by the number of applied records before each
	applied   int
	downUntil time.Time
}

func (db *database) apply(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
	in, err := db.inputOf(r)
	if err != nil {
		return err
	}
	if earlier := db.overtakenBy(in); earlier != nil {
		db.errorf("%v has overtaken %v", in, earlier)
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	if d, begins := db.outages[db.applied]; begins {
		delete(db.outages, db.applied)
		db.downUntil = time.Now().Add(d)
	}
	if time.Now().Before(db.downUntil) {
		return errTrouble
	}
	if !in.hasSucceeded {
		in.hasSucceeded = true
		db.applied++
	}
	return nil
}

func (db *database) hasAppliedAll() bool {
	db.mu.Lock()
	defer db.mu.Unlock()
	return db.applied == len(db.inputs)
}
