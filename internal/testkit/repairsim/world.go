package repairsim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txntest"
)

const (
	offsetsTopic      = "__consumer_offsets"
	offsetsPartitions = 50
	// consumed is the topic whose offsets the sessions commit. No two transactional IDs share a partition.
	consumed           = "consumed"
	consumedPartitions = 64
	// Transactions write to the partitions below shortPartition, except for the one that is stuck there.
	shortPartition = 4
	stuckID        = "other/stuck"
)

var outputs = []string{"out0", "out1"}

// groups are those that sessions commit offsets for. "Aa", "BB" and loopGroup have one hash code, so Kafka
// stores them in one partition of __consumer_offsets.
var groups = []string{"Aa", "BB", "apart"}

func (w *world) pickGroup() string { return groups[pick(w, 0, 0, 1, 1, 2)] }

// setup is what a seed draws before its script.
type setup struct {
	lossy                          bool // partitions lose their leaders, and markers with them
	brokers                        int
	version                        int16
	readTopics, readOffsets, alter bool
	forced                         bool // RepairLostMarkers(true), rather than txntest's release, turns the repair on
	offsets                        bool // sessions commit offsets
	short                          bool // a partition is below min.insync.replicas
	cuts                           bool // connections break
	mutes                          bool // some checks never get a response
	pools                          bool
	loop                           loopKind
	latency                        time.Duration
}

// world is the cluster of a seed, the applications on it, and what they were told.
type world struct {
	*testing.T
	setup

	rng     *rand.Rand // only for the script's goroutine
	events  *tally
	verbose bool
	began   time.Time

	cluster *txntest.Cluster
	dial    faultnet.DialFunc
	admin   *kgo.Client // a superuser from before TV2, whose requests name topics
	nodes   int32       // those from this ID on are down

	processes []*process
	writers   []*writer
	zombies   []*writer
	neighbors []*neighbor
	members   []*member
	pool      *pool
	outbox    Outbox // nil unless the members are relays

	outages []*outage
	history history
	delays  sync.Map // the handler's delay for each input that has yet to be slow

	txns      []*txn
	inputs    []string // of the loop
	slots     int32    // partitions of consumed that are in use
	serial    int64
	disturbed time.Time // when the last fault is over

	background sync.WaitGroup
	traceMu    sync.Mutex
	trace      []string
}

func (w *world) drawSetup(cfg Config) {
	w.setup = setup{
		brokers: pick(w, 1, 1, 2, 2, 3, 5), version: pick[int16](w, 0, 2),
		readTopics: w.oneIn(2), readOffsets: w.oneIn(2), alter: w.oneIn(2),
		forced: w.oneIn(2), offsets: !w.oneIn(4), cuts: !w.oneIn(4), mutes: w.oneIn(6),
		loop:    pick(w, noLoop, noLoop, noLoop, noLoop, noLoop, consumerLoop, consumerLoop, shareLoop),
		latency: pick(w, 0, 2*time.Millisecond, 20*time.Millisecond),
	}
	if w.oneIn(4) { // as on a cluster without ACLs, where the repair can do the most
		w.readTopics, w.readOffsets, w.alter = true, true, true
	}
	w.short, w.nodes = w.brokers > 1 && w.oneIn(2), int32(w.brokers)
	if w.lossy = cfg.LosesMarkers; w.lossy {
		w.short, w.mutes, w.pools = false, false, w.oneIn(3)
		w.loop = pick(w, noLoop, noLoop, consumerLoop, consumerLoop, shareLoop)
		w.latency = max(w.latency, time.Millisecond) // so that the history's times show the order of events
	}
	if cfg.NewOutbox != nil {
		w.loop, w.pools, w.outbox = relayLoop, false, cfg.NewOutbox(w.T)
	}
	if w.loop == shareLoop { // a claim log requires TV2
		w.version = 2
	}
}

func newWorld(t *testing.T, cfg Config, rng *rand.Rand, events *tally, verbose bool) *world {
	t.Helper()
	w := &world{T: t, rng: rng, events: events, verbose: verbose, began: time.Now()}
	w.drawSetup(cfg)
	t.Cleanup(w.logTrace)
	events.add(eventSeed, 1)

	w.cluster = txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(w.brokers), txntest.TransactionVersion(w.version),
		txntest.SeedTopics(offsetsPartitions, offsetsTopic), txntest.SeedTopics(consumedPartitions, consumed), txntest.SeedTopics(2, loopInput),
		txntest.Superuser("PLAIN", "admin", "p"), txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("PLAIN", "app", "p", w.acls()...)))
	w.dial = testkit.DialerOf(t, w.cluster.Opts())
	w.admin = w.kgo(kgo.MaxVersions(kversion.V3_7_0()))
	t.Cleanup(w.close)
	_, err := kadm.NewClient(w.admin).CreateTopics(w.ctx(), shortPartition+1, 1, map[string]*string{"min.insync.replicas": new("2")}, outputs...)
	require.NoError(t, err)
	w.createGroups()
	w.createLogs()
	w.leaders() // for the topics' IDs
	if w.short {
		w.shortenPartition()
	}
	if w.oneIn(2) { // as after a rolling restart
		w.advanceLeaderEpochs()
		w.advanceLeaderEpochs()
	}
	for i := range pick(w, 1, 2, 2, 3) {
		w.writers = append(w.writers, &writer{id: fmt.Sprint("app/", i), slot: w.newSlot()})
	}
	if w.oneIn(2) {
		w.neighborBegins()
	}
	if w.startMember() && w.lossy {
		w.idle(pick(w, 0, 5*time.Second, 5*time.Second)) // for it to join
	}
	return w
}

// acls returns those of docs/security.md, and the optional ones that the seed has drawn.
func (w *world) acls() (acls []kfake.ACL) {
	allow := func(kind kmsg.ACLResourceType, op kmsg.ACLOperation, prefixes ...string) {
		for _, prefix := range prefixes {
			acls = append(acls, kfake.ACL{Resource: kind, Name: prefix, Pattern: kmsg.ACLResourcePatternTypePrefixed, Operation: op, Allow: true})
		}
	}
	allow(kmsg.ACLResourceTypeTransactionalId, kmsg.ACLOperationWrite, "app/", loopGroup+"/", relayName)
	allow(kmsg.ACLResourceTypeGroup, kmsg.ACLOperationRead, append(slices.Clone(groups), loopGroup)...)
	allow(kmsg.ACLResourceTypeTopic, kmsg.ACLOperationRead, consumed, loopInput, claimLog, relayName)
	allow(kmsg.ACLResourceTypeTopic, kmsg.ACLOperationWrite, "out", claimLog, relayName)
	if w.readTopics {
		allow(kmsg.ACLResourceTypeTopic, kmsg.ACLOperationRead, "out")
	}
	if w.readOffsets {
		allow(kmsg.ACLResourceTypeTopic, kmsg.ACLOperationRead, offsetsTopic)
	}
	if w.alter {
		allow(kmsg.ACLResourceTypeCluster, kmsg.ACLOperationAlter, "kafka-cluster")
	}
	return acls
}

// seesProducers reports whether the application may read every partition that gets its markers.
func (w *world) seesProducers() bool {
	return w.readTopics && (w.readOffsets || !w.offsets && w.loop != consumerLoop)
}

// createGroups commits an offset in each group, because kfake shows no pending ones before that.
func (w *world) createGroups() {
	first := make(kadm.Offsets)
	first.AddOffset(consumed, w.newSlot(), 0, -1)
	for _, group := range groups {
		require.NoError(w, kadm.NewClient(w.admin).CommitAllOffsets(w.ctx(), group, first))
	}
}

func (w *world) newSlot() int32 {
	w.slots++
	require.LessOrEqual(w, w.slots, int32(consumedPartitions))
	return w.slots - 1
}

// kgo returns a superuser's client, which the faults of the network do not affect.
func (w *world) kgo(opts ...kgo.Opt) *kgo.Client {
	cl, err := kgo.NewClient(slices.Concat(w.cluster.Opts(), opts, []kgo.Opt{
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(10 * time.Millisecond), kgo.DisableClientMetrics(),
		kgo.ConnIdleTimeout(longTimeout),
	})...)
	require.NoError(w, err)
	w.Cleanup(cl.Close)
	return cl
}

func (w *world) close() {
	w.endOutages()
	for _, p := range w.processes {
		p.kill()
	}
	w.awaitPool()
	w.background.Wait()
}

// ctx is for the test's own requests.
func (w *world) ctx() context.Context {
	ctx, cancel := context.WithTimeout(w.Context(), stallLimit)
	w.Cleanup(cancel)
	return ctx
}

func (w *world) logf(format string, args ...any) {
	w.traceMu.Lock()
	defer w.traceMu.Unlock()
	w.trace = append(w.trace, fmt.Sprintf("%8.3fs %s", time.Since(w.began).Seconds(), fmt.Sprintf(format, args...)))
}

// logTrace logs the last events of a failed seed, or all of a seed that runs alone. A marker may be lost long before
// the seed fails, and a seed does not repeat the timing, so all events count then too.
func (w *world) logTrace() {
	const last = 12
	w.traceMu.Lock()
	defer w.traceMu.Unlock()
	if !w.verbose && !w.lossy {
		w.trace = w.trace[max(0, len(w.trace)-last):]
	}
	if w.verbose || w.Failed() {
		w.Logf("%+v\n%s", w.setup, strings.Join(w.trace, "\n"))
	}
}

func (w *world) idle(d time.Duration) bool {
	w.logf("idle for %v", d)
	time.Sleep(d) //nolint:forbidigo // in a bubble
	return true
}

func (w *world) oneIn(n int) bool { return w.rng.IntN(n) == 0 }

func (w *world) upTo(d time.Duration) time.Duration {
	return time.Duration(w.rng.Int64N(d.Milliseconds())) * time.Millisecond
}

func pick[T any](w *world, from ...T) T { return from[w.rng.IntN(len(from))] }

// pickIf returns a random element that satisfies ok, or nil.
func pickIf[T any](w *world, from []*T, ok func(*T) bool) *T {
	from = slices.DeleteFunc(slices.Clone(from), func(e *T) bool { return !ok(e) })
	if len(from) == 0 {
		return nil
	}
	return pick(w, from...)
}
