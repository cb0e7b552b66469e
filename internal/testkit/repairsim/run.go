package repairsim

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/netclient"
)

// Config says what the seeds of a run draw.
type Config struct {
	// Seeds is how many seeds run, unless the tier or KTXN_SEEDS says otherwise.
	Seeds uint64
	// LosesMarkers adds outages in which partitions have no leader.
	LosesMarkers bool
	// NewOutbox, if set, is called for each seed, whose members are then relays instead of loops.
	NewOutbox func(*testing.T) Outbox
}

// Outbox is an outbox in a database, whose driver this module does not depend on.
type Outbox interface {
	// Add commits records.
	Add(ctx context.Context, records []*kgo.Record) error
	// Relay runs a relay with kgo.ManualPartitioner until ctx is done.
	Relay(ctx context.Context, nc *netclient.Client, name string) error
}

// Run runs the seeds as parallel subtests. See [testkit.Seeds] for which.
func Run(t *testing.T, cfg Config) {
	first, seeds := testkit.Seeds(t, cfg.Seeds)
	steps, finish := healthySteps, (*world).finishHealthy
	if cfg.LosesMarkers {
		steps, finish = slices.Concat(sessionSteps, backgroundSteps), (*world).finishLossy
	}
	events := &tally{counts: make(map[string]int)}
	t.Cleanup(func() { events.requireAll(t, cfg, steps) })
	for i := range seeds {
		t.Run(fmt.Sprint("KTXN_SEED=", first+i), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, cfg, rand.New(rand.NewPCG(first+i, 0)), events, seeds == 1)
				w.run()
				finish(w)
			})
		})
	}
}

// What a run of many seeds must have done besides the steps, or it proves little.
const (
	eventSeed       = "seeds"
	eventCheck      = "DescribeProducers sent"
	eventCut        = "request cut"
	eventMuted      = "check without a response"
	eventDeath      = "death at a request"
	eventShort      = "partition below min.insync.replicas"
	eventLoopOutput = "loop output"
	eventWide       = "registration under TV2"

	eventLateBatch = "marker repaired after a late batch"
	eventExact     = "seeds with losses, all repaired"
)

// tally counts events across seeds.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func (t *tally) add(event string, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.counts[event] += n
}

func (t *tally) requireAll(tb testing.TB, cfg Config, steps []step) {
	tb.Helper()
	var table strings.Builder
	for _, event := range slices.Sorted(maps.Keys(t.counts)) {
		fmt.Fprintf(&table, "\n%7d %s", t.counts[event], event)
	}
	tb.Log(table.String())
	if t.counts[eventSeed] < int(cfg.Seeds) {
		return
	}
	events := []string{eventCheck, eventCut, eventLoopOutput}
	switch {
	case cfg.NewOutbox != nil:
		events = append(events, eventRepairedFor(string(relayLoop)))
	case cfg.LosesMarkers:
		events = append(events, eventWide, eventLateBatch, eventExact)
		for _, owner := range []string{ownerSession, ownerPool, string(consumerLoop), string(shareLoop)} {
			events = append(events, eventRepairedFor(owner))
		}
	default:
		events = append(events, eventWide, eventDeath, eventMuted, eventShort)
	}
	for _, s := range steps {
		if cfg.NewOutbox == nil { // the relay's seeds are few
			events = append(events, s.name)
		}
	}
	for _, event := range events {
		assert.Positive(tb, t.counts[event], event)
	}
}

func eventRepairedFor(owner string) string { return "marker repaired for " + owner }
