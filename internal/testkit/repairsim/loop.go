package repairsim

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

const (
	loopGroup = "C#"
	loopInput = "input"
	claimLog  = "claims"
	relayName = "relay"
)

type loopKind string

const (
	noLoop       loopKind = "none"
	consumerLoop loopKind = "consumer"
	shareLoop    loopKind = "share"
	relayLoop    loopKind = "relay"
)

// member is a process that runs the loop or a relay, which copies its input to the sessions' topics.
type member struct {
	*process

	stop    context.CancelFunc
	stopped bool
}

func (m *member) isRunning() bool { return !m.stopped && !m.isDead() }

// logs returns the topic in which the members record their progress, if they have one.
func (w *world) logs() []string {
	return map[loopKind][]string{shareLoop: {claimLog}, relayLoop: {relayName}}[w.loop]
}

func (w *world) createLogs() {
	switch w.loop {
	case shareLoop:
		nc, err := w.cluster.NewClient()
		require.NoError(w, err)
		defer nc.Close()
		require.NoError(w, shareconsumer.CreateClaimLog(w.ctx(), nc, claimLog, nil))
		require.NoError(w, shareconsumer.SetGroupConfig(w.ctx(), nc, loopGroup, map[string]string{
			"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed", "share.delivery.count.limit": "10",
		}))
	case relayLoop:
		_, err := kadm.NewClient(w.admin).CreateTopic(w.ctx(), 1, 1, map[string]*string{"cleanup.policy": new("compact")}, relayName)
		require.NoError(w, err)
	}
}

func (w *world) startMember() bool {
	running := 0
	for _, m := range w.members {
		if m.isRunning() {
			running++
		}
	}
	if w.loop == noLoop || running >= 2 {
		return false
	}
	m := &member{process: w.newProcess(true)}
	run := w.newLoop(m.nc)
	var ctx context.Context
	ctx, m.stop = context.WithCancel(m.ctx)
	w.background.Go(func() {
		if err := run(ctx); err != nil && ctx.Err() == nil && !w.hasWrongMarker() {
			w.Errorf("failure: the loop of %s has ended: %v", m.name, err)
		}
	})
	w.logf("%s runs the loop", m.name)
	w.members = append(w.members, m)
	return true
}

func (w *world) newLoop(nc *netclient.Client) (run func(context.Context) error) {
	in := txnloop.ShareGroup(loopGroup, []string{loopInput}, shareconsumer.ClaimLog(claimLog))
	switch w.loop {
	case relayLoop:
		return func(ctx context.Context) error { return w.outbox.Relay(ctx, nc, relayName) }
	case consumerLoop: // with few requests while it is idle
		in = txnloop.ConsumerGroup(loopGroup, []string{loopInput},
			kgo.FetchMaxWait(5*time.Second), kgo.HeartbeatInterval(3*time.Second), kgo.SessionTimeout(10*time.Second))
	}
	loop, err := txnloop.New(nc, in, txnloop.Each(w.handle), txnloop.ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner())))
	require.NoError(w, err)
	return loop.Run
}

// An input with one of these suffixes keeps its transaction open for a while, the first time. It is then
// followed by a second record in the same partition, or by an error.
const (
	slowInput    = "-slow"
	failingInput = "-failing"
	secondOutput = "-second"
)

func (w *world) handle(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	value, to := string(r.Value), outputOf(r)
	produce := func(value string) {
		tx.Produce(ctx, &kgo.Record{Topic: to.topic, Partition: to.partition, Value: []byte(value)}, nil)
	}
	produce(value)
	if delay, isFirst := w.delays.LoadAndDelete(value); isFirst {
		if _, err := tx.Enlist(bystander{}, txnsession.PhaseWork); err != nil {
			return err
		}
		if wait.Sleep(ctx, delay.(time.Duration)); strings.HasSuffix(value, failingInput) {
			return errors.New("a service is down")
		}
	}
	if strings.HasSuffix(value, slowInput) {
		produce(value + secondOutput)
	}
	return nil
}

// bystander is enlisted because a loop then writes a call's output immediately.
type bystander struct{}

func (bystander) Flush(context.Context) error   { return nil }
func (bystander) Discard(context.Context) error { return nil }
func (bystander) Settle(txnsession.Verdict)     {}

func (w *world) feedLoop() bool { return w.loop != noLoop && len(w.feed()) > 0 }

// feed adds inputs, and returns the partitions of their output.
func (w *world) feed() (partitions []topicPartition) {
	var records []*kgo.Record
	for range 1 + w.rng.IntN(4) {
		r := &kgo.Record{Topic: loopInput, Partition: w.rng.Int32N(2), Value: []byte(w.newInput())}
		if w.loop == relayLoop {
			r.Topic, r.Partition = outputs[r.Partition], w.rng.Int32N(shortPartition)
		}
		records = append(records, r)
	}
	w.logf("the loop gets %s", describe(records))
	if w.loop == relayLoop {
		require.NoError(w, w.outbox.Add(w.ctx(), records))
	} else {
		require.NoError(w, w.admin.ProduceSync(w.ctx(), records...).FirstErr())
	}
	for _, r := range records {
		partitions = append(partitions, outputOf(r))
	}
	return partitions
}

// outputOf returns where an input or a row goes.
func outputOf(r *kgo.Record) topicPartition {
	if r.Topic != loopInput {
		return topicPartition{r.Topic, r.Partition}
	}
	return topicPartition{outputs[r.Partition], int32(r.Offset % shortPartition)}
}

// newInput returns the value of an input, and expects its output.
func (w *world) newInput() string {
	value := fmt.Sprint("input", w.next())
	if w.lossy && w.loop != relayLoop && w.oneIn(3) {
		value += pick(w, slowInput, slowInput, failingInput)
		w.delays.Store(value, w.upTo(4*time.Second))
	}
	w.inputs = append(w.inputs, value)
	if strings.HasSuffix(value, slowInput) {
		w.inputs = append(w.inputs, value+secondOutput)
	}
	return value
}

func (w *world) stopMember() bool {
	m := pickIf(w, w.members, (*member).isRunning)
	if m != nil {
		w.logf("%s stops its loop", m.name)
		m.stop()
		m.stopped = true
	}
	return m != nil
}

// killMember lets a member die at one of the requests for new input, and usually starts another.
func (w *world) killMember() bool {
	m := pickIf(w, w.members, (*member).isRunning)
	if m == nil {
		return false
	}
	m.fuse.Store(1 + w.rng.Int64N(20))
	w.feedLoop()
	w.idle(time.Second)
	if !w.oneIn(4) {
		w.startMember()
	}
	return true
}
