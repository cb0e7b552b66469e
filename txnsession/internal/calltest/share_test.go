package calltest_test

import (
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

func TestRandomShares(t *testing.T) {
	runSeeds(t, misuseSeeds, func(t *testing.T, seed uint64, seen *coverage) {
		t.Helper()
		seen.require(callRewind, callConsumerErr)
		d := newDice(seed, seen)
		g := newShareGroup(t, d, pick(d, mechanisms...), highLimit)
		var running sync.WaitGroup
		for range 1 + g.intN(3) {
			running.Go(g.newMember().run)
		}
		running.Go(g.placeOrders)
		var standingBy sync.WaitGroup
		done := make(chan struct{})
		if g.handsOff {
			standby := g.newMember()
			standingBy.Go(func() { standby.standBy(done) })
		}
		running.Wait()
		close(done)
		standingBy.Wait()
		g.newMember().sweep()
		g.committing.Wait()
		g.check(g.committedValues(billsTopic))
	})
}

const (
	ordersTopic = "orders"
	billsTopic  = "bills"
	claimsTopic = "claims"
	groupName   = "billing"

	lockDuration = 15 * time.Second
	highLimit    = 10              // of deliveries, which few orders reach
	shareTimeout = 2 * time.Minute // of a transaction and of a call; it outlasts the slowest work
)

// ackMechanism is how an acknowledgement becomes part of a transaction.
type ackMechanism string

const (
	claimLog    ackMechanism = "a claim log"
	locksHeld   ackMechanism = "KIP-1289, whose locks are held"
	locksExpire ackMechanism = "KIP-1289, whose locks expire"
)

var mechanisms = []ackMechanism{claimLog, claimLog, locksHeld, locksExpire}

// shareGroup is a seed in which the members of a share group concurrently write a bill for each order.
type shareGroup struct {
	*scene
	mechanism  ackMechanism
	autoRenews bool
	partitions int32
	orders     int

	deliveryLimit int32
	operator      *operator // or nil
	hasDeaths     atomic.Bool

	handsOff     bool // members prepare some transactions, and may leave them to the committer
	committer    *process
	committing   sync.WaitGroup
	acquisitions acquisitions

	members []*member
}

// delivery is a record that one Poll has returned, and what the member did with it.
type delivery struct {
	*shareconsumer.Record
	member *member
	poll   int // its number in the member
	order  int
	bill   string // the value of its output

	polled      time.Time
	lockExpires time.Time // unless it is renewed
	left        time.Time // when the member last did something with it
	rewound     time.Time // when its batch was first rewound, or zero

	isBilled           atomic.Bool   // in a transaction that its writer or the committer takes to be committed
	isInTransaction    bool          // it was acknowledged in a transaction, whatever the outcome
	isInDoubt          bool          // that transaction's outcome was unknown
	isReleased         bool          // it was released in that transaction, which therefore must not commit
	isRejected         bool          // that acknowledgement was a reject
	mark               kgo.AckStatus // the first one outside a transaction, or 0
	contradicted       time.Time     // when it got a mark that contradicts its acknowledgement and must be reported, or zero
	hasFailedWithErr   bool          // a call about it has returned an error
	hasFailedByRelease bool          // a release of some record in its transaction explains that error
}

func (d *delivery) String() string {
	return fmt.Sprint("order ", d.order, ", polled by ", d.member.name, " at ", d.polled.UTC().Format(clockFormat))
}

func (d *delivery) isAckCommitted() bool { return d.isInTransaction && d.isBilled.Load() }

func noteInTransaction(ds []*delivery) {
	for _, d := range ds {
		d.isInTransaction = true
	}
}

func noteBilled(ds []*delivery) {
	for _, d := range ds {
		d.isBilled.Store(true)
	}
}

func newShareGroup(t *testing.T, d *dice, mechanism ackMechanism, deliveryLimit int32, opts ...txntest.Opt) *shareGroup {
	t.Helper()
	g := &shareGroup{
		mechanism: mechanism, deliveryLimit: deliveryLimit, autoRenews: d.oneIn(2),
		partitions: pick[int32](d, 1, 2), orders: 4 + d.intN(16),
	}
	g.handsOff = g.mechanism == claimLog && !d.oneIn(6)
	opts = append(opts, txntest.NumBrokers(pick(d, 1, 1, 2)), txntest.SeedTopics(g.partitions, ordersTopic, billsTopic))
	switch g.mechanism {
	case locksHeld:
		opts = append(opts, txntest.KIP1289(txntest.LocksHeld))
	case locksExpire:
		opts = append(opts, txntest.KIP1289(txntest.LocksExpire))
	}
	g.scene = newScene(t, d, opts...)
	g.tell(fmt.Sprint(g.orders, " orders, ", g.mechanism, ", delivery limit ", deliveryLimit, ", AutoRenew ", g.autoRenews, ", hand-offs ", g.handsOff))
	if g.handsOff {
		g.committer = g.newProcess("committer")
	}

	admin := g.newProcess("admin")
	defer admin.kill()
	require.NoError(t, shareconsumer.SetGroupConfig(admin.ctx(), admin.client, groupName, map[string]string{
		"share.record.lock.duration.ms": strconv.FormatInt(lockDuration.Milliseconds(), 10),
		"share.delivery.count.limit":    fmt.Sprint(deliveryLimit),
	}))
	return g
}

// placeOrders writes the input, whose values are the orders' numbers.
func (g *shareGroup) placeOrders() { g.placeOrdersBetween(0, g.orders) }

func (g *shareGroup) placeOrdersBetween(first, end int) {
	cl, err := kgo.NewClient(append(g.cluster.Opts(), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	if err != nil {
		g.Error(err)
		return
	}
	defer cl.Close()
	for order := first; order < end; order++ {
		r := &kgo.Record{Topic: ordersTopic, Partition: int32(g.intN(int(g.partitions))), Value: []byte(strconv.Itoa(order))}
		cl.Produce(g.Context(), r, nil)
		if g.oneIn(4) {
			testkit.Pause(time.Second)
		}
	}
	if err := cl.Flush(g.Context()); err != nil {
		g.Error(err)
	}
}
