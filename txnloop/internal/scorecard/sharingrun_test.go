package scorecard_test

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

const (
	sharingBrokers   = 3
	sharingRoundTrip = 2 * ms
	// sharingBatchBytes holds about 170 jobs. Each fetch decodes whole batches, so larger ones only cost CPU.
	sharingBatchBytes = 2 << 10
	// joinTime lets each member heartbeat once more after the last has joined, and so learn its final assignment.
	joinTime = 6 * time.Second
)

// sharingRun is one execution of a sharingWorkload. Each member has a client of its own, as a process would.
type sharingRun struct {
	sharingWorkload

	t       *testing.T
	cluster *txntest.Cluster
	client  *kgo.Client // writes the input and reads the output, without a network delay
	traffic traffic
	running sync.WaitGroup

	arrival  time.Time // of the backlog
	begin    sync.Once
	hasBegun chan struct{}

	mu       sync.Mutex
	assigned []assignments // by member
}

func measureSharing(t *testing.T, w sharingWorkload) (s sharingScores) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := &sharingRun{sharingWorkload: w, t: t, hasBegun: make(chan struct{}), assigned: make([]assignments, w.members)}
		r.startCluster()
		ctx, cancel := context.WithTimeout(t.Context(), joinTime+w.headStart()+4*w.workPerMember())
		stop := func() {
			cancel()
			r.running.Wait()
		}
		defer stop()

		r.arrival = time.Now().Add(joinTime)
		for member := range w.members {
			r.startMember(ctx, member)
		}
		time.Sleep(time.Until(r.arrival)) // the bubble's clock
		requestsBefore := r.traffic.requests.Load()
		r.writeBacklog(ctx)
		r.awaitOutput(ctx)
		s = r.scores(time.Since(r.arrival), r.traffic.requests.Load()-requestsBefore)
		stop()
		r.verifyOutput()
	})
	return s
}

func (r *sharingRun) startCluster() {
	t := r.t
	r.cluster = txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(sharingBrokers),
		txntest.SeedTopics(int32(r.partitions), inputTopic), txntest.SeedTopics(1, outputTopic))
	for p := range int32(r.partitions) { // kfake chooses leaders at random
		require.NoError(t, r.cluster.MoveLeader(inputTopic, p, p%sharingBrokers))
	}
	nc, err := r.cluster.NewClient()
	require.NoError(t, err)
	defer nc.Close()
	settings := map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
	require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), nc, groupName, settings))
	require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), nc, claimLog, nil))
	// With one leader for both, a worker's transactions would take half the requests.
	require.NoError(t, r.cluster.MoveLeader(claimLog, 0, 1))
	require.NoError(t, r.cluster.MoveLeader(outputTopic, 0, 2))

	r.client, err = kgo.NewClient(slices.Concat(r.cluster.Opts(), []kgo.Opt{
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ManualFlushing(), kgo.MaxBufferedRecords(r.jobs()),
		kgo.ProducerBatchMaxBytes(sharingBatchBytes),
		kgo.ConsumeTopics(outputTopic), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
	})...)
	require.NoError(t, err)
	t.Cleanup(r.client.Close)
}

func (r *sharingRun) startMember(ctx context.Context, member int) {
	nc := r.newClient(member)
	r.running.Go(func() {
		if r.joinsLate && member > 0 {
			select {
			case <-r.hasBegun:
			case <-ctx.Done():
				return
			}
			time.Sleep(r.headStart()) // the bubble's clock
		}
		if r.kind == loopMember {
			assert.NoError(r.t, r.runLoop(ctx, nc))
		} else {
			assert.NoError(r.t, r.runWorker(ctx, nc, "worker-"+strconv.Itoa(member)))
		}
	})
}

// newClient returns a client whose heartbeat responses pass through noteAssignment.
func (r *sharingRun) newClient(member int) *netclient.Client {
	dial, _ := r.client.OptValue(kgo.Dialer).(dialFunc)
	require.NotNil(r.t, dial)
	tap := faultnet.New(faultnet.WithDialer(dial), faultnet.WithoutLog())
	r.t.Cleanup(func() { tap.Close() })
	tap.Inject(faultnet.Fault{
		Key: kmsg.ShareGroupHeartbeat.Int16(), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
		Edit: func(_ kmsg.Request, resp kmsg.Response) { r.noteAssignment(member, resp) },
	})
	nc, err := netclient.New(slices.Concat(r.cluster.Opts(), []kgo.Opt{
		kgo.Dialer(withDelay(tap.Dial, network{roundTrip: sharingRoundTrip})), netclient.WithHooks(&r.traffic),
		kgo.WithLogger(kgo.BasicLogger(io.Discard, kgo.LogLevelError, nil)),
	})...)
	require.NoError(r.t, err)
	r.t.Cleanup(nc.Close)
	return nc
}

func (r *sharingRun) noteAssignment(member int, resp kmsg.Response) {
	heartbeat, ok := resp.(*kmsg.ShareGroupHeartbeatResponse)
	if !ok || heartbeat.Assignment == nil {
		return
	}
	a := assignment{from: time.Since(r.arrival)}
	for _, topic := range heartbeat.Assignment.TopicPartitions {
		for _, p := range topic.Partitions {
			a.partitions |= 1 << p
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.assigned[member] = append(r.assigned[member], a)
}

// work takes the time of a job, and returns its output.
func (r *sharingRun) work(rec *kgo.Record) *kgo.Record {
	r.begin.Do(func() { close(r.hasBegun) })
	time.Sleep(r.job) // the bubble's clock
	return &kgo.Record{Topic: outputTopic, Value: rec.Value}
}

func (r *sharingRun) runLoop(ctx context.Context, nc *netclient.Client) error {
	source := txnloop.ShareGroup(groupName, []string{inputTopic}, shareconsumer.ClaimLog(claimLog))
	loop, err := txnloop.New(nc, source, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, rec *kgo.Record) error {
		tx.Produce(ctx, r.work(rec), nil)
		return nil
	}))
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

// runWorker is the README's worker. The run injects no faults, so it returns an error where that worker would retry.
func (r *sharingRun) runWorker(ctx context.Context, nc *netclient.Client, name string) error {
	jobs, err := shareconsumer.New(nc, groupName, shareconsumer.Topics(inputTopic), shareconsumer.ClaimLog(claimLog), shareconsumer.AutoRenew())
	if err != nil {
		return err
	}
	defer jobs.Close(ctx)
	pool, err := txnsession.NewPool(nc, name, 1)
	if err != nil {
		return err
	}
	defer pool.Close(ctx)
	err = pool.Initialize(ctx)
	for err == nil {
		err = r.runBatch(ctx, jobs, pool)
	}
	if ctx.Err() != nil {
		return nil
	}
	return err
}

func (r *sharingRun) runBatch(ctx context.Context, jobs *shareconsumer.Consumer, pool *txnsession.Pool) error {
	batch, pollErr := jobs.Poll(ctx, 0)
	var output []*kgo.Record
	for _, job := range batch.Records {
		output = append(output, r.work(job.Record))
	}
	return errors.Join(pollErr, pool.Do(ctx, func(ctx context.Context, session *txnsession.Session) error {
		p, err := producer.For(session, kgo.RecordDeliveryTimeout(10*time.Second))
		if err != nil {
			return err
		}
		for _, rec := range output {
			p.Produce(ctx, rec, nil)
		}
		return jobs.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(batch.Records...)...)
	}))
}

func (r *sharingRun) writeBacklog(ctx context.Context) {
	for id := range r.jobs() {
		rec := &kgo.Record{Topic: inputTopic, Partition: int32(id % r.partitions), Value: binary.BigEndian.AppendUint32(nil, uint32(id))}
		r.client.Produce(ctx, rec, func(_ *kgo.Record, err error) { assert.NoError(r.t, err) })
	}
	require.NoError(r.t, r.client.Flush(ctx))
}

func (r *sharingRun) awaitOutput(ctx context.Context) {
	for committed := 0; committed < r.jobs(); {
		committed += r.client.PollFetches(ctx).NumRecords()
		require.NoError(r.t, ctx.Err(), "%d of %d jobs are committed", committed, r.jobs())
	}
}

func (r *sharingRun) scores(took time.Duration, requests int64) sharingScores {
	r.mu.Lock()
	defer r.mu.Unlock()
	b := backlog{partitions: r.partitions, perPartition: r.jobs() / r.partitions, job: r.job}
	ideal, even := b.idealTime(r.assigned), b.evenTime(r.assigned)
	// An assignment that the run has missed would lengthen the ideal time, and hide a slow group.
	require.Less(r.t, ideal, took+took/10, "the group has beaten the ideal time")
	r.t.Logf("took %v in %d requests; the ideal time is %v, or %v without assignments", took, requests, ideal, even)
	return sharingScores{ratio: took.Seconds() / ideal.Seconds(), unassigned: took.Seconds() / even.Seconds(), requests: int(requests)}
}

// verifyOutput checks that each job was committed exactly once.
func (r *sharingRun) verifyOutput() {
	output, err := r.cluster.ReadCommitted(r.t.Context(), outputTopic)
	require.NoError(r.t, err)
	commits := make([]int, r.jobs())
	for _, rec := range output {
		commits[idOf(rec)]++
	}
	for id, n := range commits {
		if n != 1 {
			r.t.Fatalf("job %d was committed %d times", id, n)
		}
	}
}
