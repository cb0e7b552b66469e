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
//
// An outage can begin just after another. A record that fails through both, while others succeed in between, looks bad
// and becomes a dead letter. Only such a record may be overtaken.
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
		db := &database{world: w, outages: make(map[int]time.Duration), overtaken: make(map[int]bool)}
		for range outages {
			db.outages[s.rand.IntN(records/2)] = s.upTo(longestOutage)
		}

		w.startWith(txnloop.Each(db.apply))
		hasFinished := func() bool { return db.appliedCount()+len(w.read(letterTopic)) >= records }
		require.Eventually(t, hasFinished, 2*outages*longestOutage, time.Minute)
		w.shutDown()
		for id := range db.overtaken {
			require.False(t, inputs[id].hasSucceeded, "%v has succeeded after a call for a later record of its key", inputs[id])
		}
	})
}

// database is the handler of TestOrderThroughOutages. Its fields are guarded by world.mu.
type database struct {
	*world

	outages   map[int]time.Duration // the outages that have not begun, by the number of applied records before each
	applied   int
	overtaken map[int]bool // by the ID of the input
	downUntil time.Time
}

func (db *database) apply(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
	in, err := db.inputOf(r)
	if err != nil {
		return err
	}
	overtaken := db.overtakenBy(in)
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, earlier := range overtaken {
		db.overtaken[earlier.id] = true
	}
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

func (db *database) appliedCount() int {
	db.mu.Lock()
	defer db.mu.Unlock()
	return db.applied
}
