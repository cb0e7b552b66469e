package txntest_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txntest"
)

// killableNet is the network of a process that can be killed.
type killableNet struct {
	mu    sync.Mutex
	dead  bool
	conns []net.Conn
}

var errKilled = errors.New("the process is killed")

func (p *killableNet) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dead {
		_ = conn.Close()
		return nil, errKilled
	}
	p.conns = append(p.conns, conn)
	return conn, nil
}

func (p *killableNet) kill() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dead = true
	for _, conn := range p.conns {
		_ = conn.Close()
	}
}

// fastHeartbeats makes members receive their assignments in less than five seconds.
func fastHeartbeats() txntest.Opt {
	return txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"group.share.heartbeat.interval.ms": "200"}))
}

// shortSessions makes the group notice a killed member after three seconds.
func shortSessions() txntest.Opt {
	return txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"group.share.session.timeout.ms": "3000"}))
}

// manyDeliveries raises the delivery limit so that records survive killed members.
func manyDeliveries() txntest.Opt {
	return txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"group.share.delivery.count.limit": "30000"}))
}

// Members join, leave and die while kgo's share consumers release and reject records. No
// record is lost, a rejected one is not redelivered, and an aborted one is never seen.
func TestKgoShareGroup(t *testing.T) {
	const records, partitions = 3000, 6
	rng := testkit.Rand(t)
	c := txntest.NewCluster(t, txntest.SeedTopics(partitions, "t"), fastHeartbeats(), shortSessions(), manyDeliveries())
	groupConfigs(t, c.Opts(), "g", map[string]string{
		"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
	})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	var wg sync.WaitGroup
	wg.Go(func() {
		cl, err := kgo.NewClient(append(c.Opts(), kgo.TransactionalID("id"), kgo.DefaultProduceTopic("t"),
			kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))...)
		if !fine(t, err) {
			return
		}
		defer cl.Close()
		for n := 0; n < records; n += 100 {
			for _, end := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
				fine(t, cl.BeginTransaction())
				for i := range 100 {
					value := strconv.Itoa(n + i)
					if end == kgo.TryAbort {
						value = "aborted"
					}
					cl.Produce(ctx, kgo.StringRecord(value), func(_ *kgo.Record, err error) { fine(t, err) })
				}
				fine(t, cl.Flush(ctx))
				fine(t, cl.EndTransaction(ctx, end))
			}
		}
	})

	var (
		mu       sync.Mutex
		done     = make(map[string]bool) // the latest acknowledgement was accept or reject
		rejected = make(map[string]bool)
		left     atomic.Int64
	)
	left.Store(records)
	all, finish := context.WithCancel(ctx)
	defer finish()
	consume := func(ctx context.Context, opts ...kgo.Opt) {
		cl, err := kgo.NewClient(append(append(c.Opts(), kgo.ShareGroup("g"), kgo.ConsumeTopics("t"),
			kgo.ShareMaxRecords(50), kgo.FetchMaxWait(time.Second)), opts...)...)
		if !fine(t, err) {
			return
		}
		defer cl.Close()
		for ctx.Err() == nil {
			cl.PollRecords(ctx, 50).EachRecord(func(r *kgo.Record) {
				value := string(r.Value)
				status := kgo.AckAccept
				switch rng.IntN(10) {
				case 0:
					status = kgo.AckRelease
				case 1:
					status = kgo.AckReject
				}
				if r.DeliveryCount() >= 4 {
					status = kgo.AckAccept // before a usual limit would take it away
				}
				r.Ack(status)
				mu.Lock()
				defer mu.Unlock()
				if value == "aborted" {
					t.Error("an aborted record")
				}
				if status == kgo.AckRelease {
					return
				}
				if !done[value] {
					done[value] = true
					if left.Add(-1) == 0 {
						finish()
					}
				}
				rejected[value] = rejected[value] || status == kgo.AckReject
			})
		}
	}
	wg.Go(func() { consume(all) })
	wg.Go(func() { consume(all) })
	wg.Go(func() { // members come and go
		for all.Err() == nil {
			ctx, cancel := context.WithTimeout(all, 500*time.Millisecond)
			consume(ctx)
			cancel()
		}
	})
	for range 3 { // and die
		p := new(killableNet)
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(all, time.Second)
			defer cancel()
			defer context.AfterFunc(ctx, p.kill)()
			consume(ctx, kgo.Dialer(p.dial), kgo.RetryTimeout(time.Second))
		})
	}
	wg.Wait()
	require.Zero(t, left.Load(), "records that nobody has seen")
	require.NotEmpty(t, rejected)
}

func TestKgoShareMembersGetDifferentRecords(t *testing.T) {
	t.Parallel()
	const records = 2000
	c := txntest.NewCluster(t, txntest.SeedTopics(2, "t"), fastHeartbeats())
	groupConfigs(t, c.Opts(), "g", map[string]string{"share.auto.offset.reset": "earliest"})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	producer := kgoClient(t, c, kgo.DefaultProduceTopic("t"), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	for i := range records {
		producer.Produce(ctx, kgo.StringRecord(strconv.Itoa(i)), func(_ *kgo.Record, err error) { fine(t, err) })
	}
	require.NoError(t, producer.Flush(ctx))
	var (
		seen sync.Map
		n    atomic.Int64
		wg   sync.WaitGroup
	)
	all, finish := context.WithCancel(ctx)
	defer finish()
	for range 4 {
		wg.Go(func() {
			cl, err := kgo.NewClient(append(c.Opts(), kgo.ShareGroup("g"), kgo.ConsumeTopics("t"),
				kgo.ShareMaxRecords(20), kgo.ShareMaxRecordsStrict(), kgo.FetchMaxWait(time.Second))...)
			if !fine(t, err) {
				return
			}
			defer cl.Close()
			for all.Err() == nil {
				cl.PollRecords(all, 20).EachRecord(func(r *kgo.Record) {
					if _, again := seen.LoadOrStore(string(r.Value), true); again {
						t.Errorf("record %s is delivered again: %d", r.Value, r.DeliveryCount())
					}
					if n.Add(1) == records {
						finish()
					}
				})
			}
			fine(t, cl.FlushAcks(ctx))
		})
	}
	wg.Wait()
	require.EqualValues(t, records, n.Load())
}

// A client closes its connection in the middle of a fetch.
func TestDisconnectReleasesNothingOfOthers(t *testing.T) {
	t.Parallel()
	s := newScene(t, txntest.KIP1289(txntest.LocksHeld))
	s.a.mustStage(s.r, s.o, one(0, accept))
	var wg sync.WaitGroup
	for w := range 4 {
		wg.Go(func() {
			for i := range 100 {
				conn := dialNode(t, s.c, 0)
				member := fmt.Sprintf("passer-by-%d-%d", w, i)
				req := s.a.newFetch(0)
				req.Version, req.MemberID, req.MaxWaitMillis = 2, &member, 1000
				conn.send(1, req)
				_ = conn.Close()
			}
		})
	}
	wg.Wait()
	require.Zero(t, s.a.ack(ack{1, 2, []int8{accept}}))
	require.True(t, s.isStaged(0))
	s.end(true)
	require.Empty(t, s.b.fetch())
}

// A fetch that has found nothing waits until it is woken: nobody polls kfake.
func TestIdleShareConsumersDoNotPoll(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const consumers = 20
		c := txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(consumers, "t"))
		for range consumers {
			cl := kgoClient(t, c, kgo.ShareGroup("g"), kgo.ConsumeTopics("t"), kgo.DisableClientMetrics())
			ctx, cancel := context.WithCancel(t.Context())
			polled := make(chan struct{})
			go func() {
				defer close(polled)
				for ctx.Err() == nil {
					cl.PollFetches(ctx)
				}
			}()
			t.Cleanup(func() { cancel(); <-polled })
		}
		time.Sleep(30 * time.Second) // the bubble's clock: until each consumer has its partitions
		synctest.Wait()
		require.GreaterOrEqual(t, c.WaitingFetches(), consumers)
		requests := c.CountKfake()
		time.Sleep(time.Minute) // the bubble's clock
		require.Less(t, requests(), int64(60*2*consumers))
		require.Positive(t, c.Requests(int16(kmsg.ShareFetch)))
	})
}
