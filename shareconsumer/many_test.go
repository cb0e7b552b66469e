package shareconsumer_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

const (
	crowdMembers    = 4
	crowdPartitions = 6
	crowdLimit      = 10 // the highest delivery limit a group may set
)

// crowd is several members that accept what they get, and give some of it back
// once. Records are known by their number.
type crowd struct {
	*kit

	progress chan struct{} // signaled when a member has results

	mu       sync.Mutex
	got      map[int]int // returned by a Poll
	released map[int]int // with a result of nil
	accepted map[int]int // with a result of nil
	unsure   map[int]int // accepted with a result that leaves it open
	rejected int         // results with an error
	started  int
}

// place is where a record lies.
type place struct {
	partition int32
	offset    int64
}

// member is one member and its network.
type member struct {
	crowd *crowd
	net   *faultnet.Net
	end   context.CancelFunc // of its polling
	done  chan struct{}      // closed when it is closed
	left  chan struct{}      // closed by kill: it is to be closed without a network

	marked, results int // guarded by the crowd's mu
}

// startMember starts a member.
func (c *crowd) startMember(ctx context.Context) *member {
	var opts []faultnet.Option
	if c.Dial != nil {
		opts = append(opts, faultnet.WithDialer(c.Dial))
	}
	l := &member{crowd: c, net: faultnet.New(opts...), done: make(chan struct{}), left: make(chan struct{})}
	ctx, l.end = context.WithCancel(ctx)
	c.mu.Lock()
	c.started++
	c.mu.Unlock()
	go func() {
		defer close(l.done)
		defer l.net.Close()
		l.live(ctx)
	}()
	return l
}

// live consumes until ctx is done.
func (l *member) live(ctx context.Context) {
	c := l.crowd
	nc, err := netclient.New(kgo.SeedBrokers(c.Seeds...), kgo.Dialer(l.net.Dial))
	if err != nil {
		c.Error(err)
		return
	}
	defer nc.Close()
	numbers := make(map[place]int)
	sc, err := shareconsumer.New(nc, c.group, shareconsumer.Topics(c.Topic), shareconsumer.OnAcks(func(rs shareconsumer.AckResults) {
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, r := range rs {
			for o := r.First; o <= r.Last; o++ {
				l.results++
				n := numbers[place{r.Partition, o}]
				switch {
				case r.Err != nil:
					c.rejected++
					if r.Status == kgo.AckAccept && !errors.Is(r.Err, shareconsumer.ErrNotHeld) {
						c.unsure[n]++ // applied, perhaps, and the response lost
					}
				case r.Status == kgo.AckRelease:
					c.released[n]++
				default:
					c.accepted[n]++
				}
			}
		}
		select {
		case c.progress <- struct{}{}:
		default:
		}
	}))
	if err != nil {
		c.Error(err)
		return
	}
	for ctx.Err() == nil {
		b, err := sc.Poll(ctx, 200)
		if err != nil && ctx.Err() == nil {
			c.Log(err)
		}
		var accept, release []*shareconsumer.Record
		c.mu.Lock()
		for _, r := range b.Records {
			n, _ := strconv.Atoi(string(r.Value))
			c.got[n]++
			numbers[place{r.Partition, r.Offset}] = n
			if n%97 == 0 && c.got[n] == 1 {
				release = append(release, r)
			} else {
				accept = append(accept, r)
			}
		}
		l.marked += len(b.Records)
		c.mu.Unlock()
		sc.MarkAcks(kgo.AckAccept, accept...)
		sc.MarkAcks(kgo.AckRelease, release...)
	}
	limit := 20 * time.Second
	select {
	case <-l.left:
		limit = time.Millisecond
	default:
	}
	last, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	if _, err := sc.FlushAcks(last); err != nil {
		c.Log(err)
	}
	_ = sc.Close(last)
}

// kill ends a member like a process that is killed: its connections are closed, and it
// sends nothing more.
func (l *member) kill() {
	l.net.DownAll()
	close(l.left)
	l.end()
	<-l.done
}

// losePower ends a member like a machine that loses its power: its connections stay, and
// nothing comes over them. closeAll closes the consumer.
func (l *member) losePower() {
	l.net.BlackholeAll()
	close(l.left)
	l.end()
}

// cutOff cuts a member off for as long as fn takes. Afterwards it continues with the records
// that it had.
func (l *member) cutOff(fn func()) {
	l.net.BlackholeAll()
	fn()
	l.net.HealAll()
}

// missing is how many of the numbers that were sent are not accepted.
func (c *crowd) missing() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.sent - len(c.accepted)
	for v := range c.unsure {
		if c.accepted[v] == 0 {
			n--
		}
	}
	return n
}

// waitForHalf waits until half of the unaccepted records are accepted: the members are at work.
// It does not poll, because in a bubble they would finish all records before the next tick.
func (c *crowd) waitForHalf(unaccepted int) {
	c.Helper()
	for ctx := c.Within(time.Minute); c.missing() > unaccepted/2; {
		select {
		case <-c.progress:
		case <-ctx.Done():
			require.FailNow(c, "the members are not at work")
		}
	}
}

// crowdRecords is how many records TestManyMembers takes; the whole run is
//
//	KTXN_SHARE_RECORDS=500000 ./test -race ./shareconsumer -run TestManyMembers
func crowdRecords() (records, rounds int) {
	if v, err := strconv.Atoi(os.Getenv("KTXN_SHARE_RECORDS")); err == nil && v > 0 {
		return v, 20
	}
	return 12_000, 4
}

// onCrowdCluster runs a test on a cluster of this kind. With faults, it is not a shared one.
func onCrowdCluster(t *testing.T, b testkit.Backend, faults bool, test func(*kit)) {
	t.Helper()
	if b.Kafka != nil && !faults {
		on(t, b, test)
		return
	}
	limit := fmt.Sprint(crowdLimit)
	onOwn(t, b, "group.share.delivery.count.limit="+limit, test, txntest.NumBrokers(3), txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{
		"group.share.session.timeout.ms": "3000", "group.share.heartbeat.interval.ms": "200",
		"group.share.delivery.count.limit": limit,
	})))
}

func newCrowd(k *kit, faults bool) *crowd {
	k.Helper()
	k.Topic += "-crowd"
	testkit.CreateTopic(k, k.raw, k.Topic, crowdPartitions, -1, nil)
	if faults {
		k.config("share.record.lock.duration.ms", "2000") // the vanished keep their records so long
		if k.Kafka != nil {
			k.config("share.heartbeat.interval.ms", "500")
			k.config("share.session.timeout.ms", "3000") // and their partitions so
		}
	}
	return &crowd{
		kit: k, got: make(map[int]int), released: make(map[int]int), accepted: make(map[int]int), unsure: make(map[int]int),
		progress: make(chan struct{}, 1),
	}
}

// send writes n numbers, in turn to the partitions.
func (c *crowd) send(n int) {
	c.Helper()
	rs := make([]*kgo.Record, 0, n)
	for range n {
		rs = append(rs, &kgo.Record{Topic: c.Topic, Value: fmt.Append(nil, c.sent), Partition: int32(c.sent % crowdPartitions)})
		c.mu.Lock()
		c.sent++
		c.mu.Unlock()
	}
	require.NoError(c, c.raw.ProduceSync(c.Within(time.Minute), rs...).FirstErr())
}

// finish waits until the group has finished all records produced so far: a record is
// redelivered if its acknowledgement got no response and was not applied. The start offset is
// written on acknowledgement, so one must follow all the others.
func (c *crowd) finish(limit time.Duration) {
	c.Helper()
	sent := c.sent
	open := func() bool {
		starts := c.startOffsets(c.Topic)
		for p := range crowdPartitions {
			if starts[int32(p)] < int64((sent-p+crowdPartitions-1)/crowdPartitions) {
				return true
			}
		}
		return false
	}
	for began := time.Now(); open(); {
		require.Less(c, time.Since(began), limit, "the group has records left: it begins at %v", c.startOffsets(c.Topic))
		c.send(crowdPartitions)
		require.Eventually(c, func() bool { return c.missing() == 0 }, limit, 20*time.Millisecond, "every record is accepted")
	}
}

// Four members share six partitions. Without faults, each record is accepted exactly once.
// Then members are killed, lose their power or are cut off, and brokers restart: each record
// is accepted at least once. Every mark of every member has one result, and the group has
// nothing left.
func TestManyMembers(t *testing.T) {
	t.Parallel()
	for _, faults := range []bool{false, true} {
		for _, b := range backends {
			t.Run(fmt.Sprintf("%s faults %t", b.Name, faults), func(t *testing.T) {
				onCrowdCluster(t, b, faults, func(k *kit) { newCrowd(k, faults).run(faults) })
			})
		}
	}
}

func (c *crowd) run(faults bool) {
	ctx, cancel := context.WithCancel(context.Background())
	members := make([]*member, crowdMembers)
	var dead []*member
	closeAll := func() {
		cancel()
		for _, l := range slices.Concat(members, dead) {
			if l != nil {
				<-l.done
			}
		}
	}
	defer closeAll()
	for i := range members {
		members[i] = c.startMember(ctx)
	}
	records, rounds := crowdRecords()
	began := time.Now()
	nodeKills := 0
	for round := range rounds {
		batch := records / rounds
		c.send(batch)
		if !faults {
			continue
		}
		c.waitForHalf(batch)
		l := &members[round%crowdMembers]
		switch round % 3 {
		case 0:
			(*l).kill()
			dead, *l = append(dead, *l), c.startMember(ctx)
		case 1:
			(*l).losePower()
			dead, *l = append(dead, *l), c.startMember(ctx)
		case 2:
			(*l).cutOff(func() {
				c.send(batch / 10)
				c.waitForHalf(batch / 10)
			})
		}
		switch {
		case c.Kafka != nil && round%4 == 2:
			nodeKills++
			require.NoError(c, c.Kafka.Kill(1))
			require.NoError(c, c.Kafka.Restart(c.Within(time.Minute), 1))
		case c.emb != nil && round%2 == 1:
			nodeKills++
			require.NoError(c, c.emb.KillNode(int32(round%3)))
			require.NoError(c, c.emb.RestartNode(int32(round%3)))
		}
	}
	require.Eventually(c, func() bool { return c.missing() == 0 }, 2*time.Minute, 20*time.Millisecond, "every record is accepted")
	took := time.Since(began)
	c.finish(time.Minute)
	closeAll()

	c.mu.Lock()
	defer c.mu.Unlock()
	for i, l := range slices.Concat(members, dead) {
		require.Equal(c, l.marked, l.results, "every mark of member %d has one result", i)
	}
	again := 0
	for v := range c.sent {
		require.Positive(c, c.got[v], v)
		again += c.got[v] - 1 - c.released[v]
		if !faults {
			require.Equal(c, 1+c.released[v], c.got[v], v)
			require.Equal(c, 1, c.accepted[v], v)
		}
	}
	if !faults {
		require.Zero(c, c.rejected)
	}
	c.Logf("%d records in %v, %d members, %d kills of nodes, %d results that are errors, %d delivered again",
		c.sent, took.Round(time.Millisecond), c.started, nodeKills, c.rejected, again)
}
