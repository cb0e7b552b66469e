package shareconsumer_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// chance is a group whose members do what they like. Records are known by where they
// lie: nothing is written twice.
type chance struct {
	*kit

	once bool // leaders are stable and keep their state, so no accepted record is redelivered

	mu       sync.Mutex
	returned map[place]int
	accepted map[place]time.Time // or rejected, with a result of nil
	delivery map[place]int32     // the highest delivery count with such a result
	late     map[place]bool      // the same with a result that came when the lock was over
	unsure   map[place]bool      // the same with an error
	wrong    []string
}

func (c *chance) isWrongf(format string, args ...any) {
	c.wrong = append(c.wrong, fmt.Sprintf(format, args...))
}

// chanceMark is a mark, and how many results it has.
type chanceMark struct {
	status   kgo.AckStatus
	lock     time.Time // until when the record is locked, at least
	delivery int32
	results  int
}

const chanceLock = time.Second

// live runs one member until ctx is done. It randomly polls, stalls, marks records, changes
// its subscription and closes.
func (c *chance) live(ctx context.Context, rnd *rand.Rand) {
	var opts []shareconsumer.Opt
	if rnd.IntN(2) == 0 {
		opts = append(opts, shareconsumer.AutoRenew())
	}
	marks := make(map[place][]*chanceMark) // guarded by c.mu
	opts = append(opts, shareconsumer.Topics(c.Topic), shareconsumer.MaxRecords(int32(1+rnd.IntN(30))), shareconsumer.OnAcks(func(rs shareconsumer.AckResults) {
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, r := range rs {
			for o := r.First; o <= r.Last; o++ {
				c.result(marks, place{r.Partition, o}, r)
			}
		}
	}))
	sc, err := shareconsumer.New(c.nc, c.group, opts...)
	if err != nil {
		c.Error(err)
		return
	}
	for ctx.Err() == nil {
		c.step(ctx, rnd, sc, marks)
	}
	last, cancel := context.WithTimeout(context.Background(), time.Duration(1+rnd.IntN(3000))*time.Millisecond)
	defer cancel()
	limit, _ := last.Deadline()
	_ = sc.Close(last)
	c.mu.Lock()
	defer c.mu.Unlock()
	if late := time.Since(limit); late > 2*time.Second { // of which 100 ms are its own
		c.isWrongf("Close has taken %v longer than its context", late)
	}
	for at, ms := range marks {
		for _, m := range ms {
			if m.results != 1 {
				c.isWrongf("%v of %v has %d results", m.status, at, m.results)
			}
		}
	}
}

// result records a result for the first mark of its kind that has none. c.mu is held.
func (c *chance) result(marks map[place][]*chanceMark, at place, r shareconsumer.AckResult) {
	for _, m := range marks[at] {
		if m.status != r.Status || m.results > 0 {
			continue
		}
		m.results++
		if r.Status == kgo.AckAccept || r.Status == kgo.AckReject {
			if r.Err == nil {
				// An acknowledgement that comes too late is taken, too, if somebody
				// else has accepted the record meanwhile.
				c.late[at] = c.late[at] || time.Now().After(m.lock)
				if c.once && !c.accepted[at].IsZero() && !c.late[at] {
					c.isWrongf("%v is accepted twice", at)
				}
				c.accepted[at], c.delivery[at] = time.Now(), max(c.delivery[at], m.delivery)
			} else {
				c.unsure[at] = true
			}
		}
		return
	}
	if r.Status != kgo.AckRelease { // what pauses and new subscriptions release has a result, too
		c.isWrongf("%v of %v has a result too many: %v", r.Status, at, r.Err)
	}
}

func (c *chance) step(ctx context.Context, rnd *rand.Rand, sc *shareconsumer.Consumer, marks map[place][]*chanceMark) {
	switch rnd.IntN(40) {
	case 0:
		sc.PauseFetchTopics(c.Topic)
		defer sc.ResumeFetchTopics(c.Topic)
	case 1:
		sc.Subscribe()
		defer sc.Subscribe(c.Topic)
	case 2:
		fctx, cancel := context.WithTimeout(ctx, time.Duration(rnd.IntN(300))*time.Millisecond)
		_, _ = sc.FlushAcks(fctx)
		cancel()
	}
	pctx, cancel := context.WithTimeout(ctx, time.Duration(50+rnd.IntN(400))*time.Millisecond)
	defer cancel()
	b, _ := sc.Poll(pctx, 1+rnd.IntN(20))
	c.mu.Lock()
	for _, r := range b.Records {
		at := place{r.Partition, r.Offset}
		c.returned[at]++
		// What was fetched before may have lost its lock unheard. In a bubble, a fetch can have the
		// same time as the result before it, so the delivery counts are compared too.
		done := c.accepted[at]
		isLater := done.Before(r.AcquisitionDeadline().Add(-chanceLock)) || !c.late[at] && r.DeliveryCount() > c.delivery[at]
		if c.once && !done.IsZero() && isLater {
			c.isWrongf("%v is delivered after it was accepted, delivery %d", at, r.DeliveryCount())
		}
	}
	c.mu.Unlock()
	if rnd.IntN(8) == 0 {
		<-time.After(time.Duration(rnd.IntN(700)) * time.Millisecond)
	}
	for _, r := range b.Records {
		at := place{r.Partition, r.Offset}
		status := kgo.AckAccept
		switch n := rnd.IntN(40); {
		case n == 0:
			continue // forgotten
		case n == 1:
			status = kgo.AckRelease
		case n == 2:
			status = kgo.AckReject
		case n < 6:
			c.mark(marks, at, r, kgo.AckRenew)
			r.Ack(kgo.AckRenew)
		}
		c.mark(marks, at, r, status)
		r.Ack(status)
	}
}

func (c *chance) mark(marks map[place][]*chanceMark, at place, r *shareconsumer.Record, status kgo.AckStatus) {
	lock := r.AcquisitionDeadline()
	c.mu.Lock()
	defer c.mu.Unlock()
	marks[at] = append(marks[at], &chanceMark{status: status, lock: lock, delivery: r.DeliveryCount()})
}

// disturb does something to the cluster.
func (c *chance) disturb(rnd *rand.Rand) {
	c.Helper()
	key := []kmsg.Key{kmsg.ShareFetch, kmsg.ShareAcknowledge}[rnd.IntN(2)]
	first := 0
	if c.once {
		first = 2
	}
	switch first + rnd.IntN(6-first) {
	case 0:
		require.NoError(c, c.emb.MoveLeader(c.Topic, int32(rnd.IntN(partitions)), int32(rnd.IntN(2))))
	case 1:
		c.emb.LoseShareState(c.group)
	case 2, 3:
		codes := []*kerr.Error{kerr.ShareSessionNotFound, kerr.InvalidShareSessionEpoch, kerr.UnknownServerError, kerr.NotLeaderForPartition, kerr.CoordinatorNotAvailable, kerr.InvalidRecordState}
		c.inject(key, faultnet.Answer, 1, codes[rnd.IntN(len(codes))].Code)
	case 4:
		c.inject(key, faultnet.CutBefore, 1, 0)
	case 5:
		c.inject(key, faultnet.CutAfter, 1, 0)
	}
}

// Members randomly mark, stall, change subscriptions and close while requests fail. Each mark
// must get one result, a successfully accepted record must not be redelivered, no record may
// be missed, and Close must meet its deadline. With odd seeds, leaders also move and lose
// their state, so two members can hold a record and both accept it successfully (see
// TestLateAcknowledgementOfWhatIsDone). To run it longer, with other seeds:
//
//	KTXN_SHARE_SEEDS=100 ./test -race ./shareconsumer -run TestChance
func TestChance(t *testing.T) {
	t.Parallel()
	seeds := 2
	if n, err := strconv.Atoi(os.Getenv("KTXN_SHARE_SEEDS")); err == nil && n > 0 {
		seeds = n
	}
	for seed := range uint64(seeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			on(t, testkit.Embedded, func(k *kit) { testChance(k, seed) }, txntest.NumBrokers(2), txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{
				"group.share.heartbeat.interval.ms": "100", "group.share.delivery.count.limit": "10",
			})))
		})
	}
}

func testChance(k *kit, seed uint64) {
	const records = 600
	c := &chance{
		kit:  k,
		once: seed%2 == 0, returned: make(map[place]int), accepted: make(map[place]time.Time), delivery: make(map[place]int32),
		late: make(map[place]bool), unsure: make(map[place]bool),
	}
	c.config("share.record.lock.duration.ms", fmt.Sprint(chanceLock.Milliseconds()))
	rnd := rand.New(rand.NewPCG(seed, 0))
	ctx, cancel := context.WithCancel(context.Background())
	var members sync.WaitGroup
	defer members.Wait()
	defer cancel()
	for i := range uint64(3) {
		members.Go(func() {
			rnd := rand.New(rand.NewPCG(seed, 1+i))
			for ctx.Err() == nil {
				life, end := context.WithTimeout(ctx, time.Duration(500+rnd.IntN(3000))*time.Millisecond)
				c.live(life, rnd)
				end()
			}
		})
	}
	for range 10 {
		c.produce(records / 10)
		for range 2 {
			<-time.After(time.Duration(rnd.IntN(300)) * time.Millisecond)
			c.disturb(rnd)
		}
	}
	missing := func() (n int) {
		c.mu.Lock()
		defer c.mu.Unlock()
		for i := range records {
			at := place{int32(i % partitions), int64(i / partitions)}
			if c.returned[at] == 0 {
				n++
			}
		}
		return n
	}
	require.Eventually(k, func() bool { return missing() == 0 }, 30*time.Second, 20*time.Millisecond, "every record is returned")
	cancel()
	members.Wait()
	require.Empty(k, c.wrong)
	require.NotEmpty(k, c.accepted)
}
