package randomtest_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnloop"
)

// TestDeliveries restarts a member with a backlog more often than the delivery limit allows. Either it
// is slow and stops cleanly, or one record kills it.
func TestDeliveries(t *testing.T) {
	const records = 150
	runSeeds(t, 6, func(t *testing.T, seed uint64) {
		s := calmScenario(seed, shareGroups)
		s.deliveryLimit = 5
		s.concurrency = option(s, txnloop.Concurrency, 1, 1, 4, 16)
		option(s, txnloop.DeadLetters, letterTopic)
		killer, work := -1, time.Duration(min(s.concurrency, 4))*time.Second
		if seed%2 == 1 {
			killer, work = s.rand.IntN(records), time.Millisecond
		}
		s.describe("killer", killer)
		w := newWorld(t, s)
		inputs := make([]*input, records)
		for i := range inputs {
			inputs[i] = s.plainInput(s.topics[0], 0)
		}
		w.write(inputs)

		for range s.deliveryLimit + 1 {
			lifetime := 2*time.Second + s.upTo(3*time.Second)
			if killer >= 0 {
				lifetime = time.Minute // the locks of its predecessor expire
			}
			w.runMember(lifetime, work, killer)
		}
		w.runMember(time.Minute, 0, -1)

		w.cluster.Advance(time.Hour)
		results := make([]int, records)
		for _, r := range w.read(outputTopic) {
			results[w.inputIDOf(r)]++
		}
		for _, in := range inputs {
			if in.id != killer {
				require.Equal(t, 1, results[in.id], "results of %v, after %d tries", in, in.tries)
			}
		}
	})
}

// runMember runs a process until its lifetime is over, or it gets the killer.
func (w *world) runMember(lifetime, work time.Duration, killer int) {
	alive, die := context.WithCancel(w.t.Context())
	defer die()
	p := w.startWith(txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		in, err := w.inputOf(r)
		if err != nil {
			return err
		}
		w.logf("handles %v", in)
		w.update(func() { in.tries++ })
		if in.id == killer {
			die()
		}
		wait.Sleep(ctx, work)
		tx.Produce(ctx, &kgo.Record{Topic: outputTopic, Value: []byte(result{input: in.id}.String())}, nil)
		return ctx.Err()
	}))
	if !wait.Sleep(alive, lifetime) {
		p.die()
	}
	w.shutDown()
}

// die cuts the process off for good. The caller must still stop it.
func (p *process) die() {
	p.logf("dies")
	p.update(func() { p.wasMisused = true }) // Run may report the last deliveries that it cannot finish
	p.net.DownAll()
}
