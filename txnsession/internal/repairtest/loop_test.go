package repairtest_test

import (
	"context"
	"fmt"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

const (
	loopGroup = "C#"
	loopInput = "input"
	claimLog  = "claims"
)

type loopKind string

const (
	noLoop       loopKind = "none"
	consumerLoop loopKind = "consumer"
	shareLoop    loopKind = "share"
)

// member is a process that runs the loop, which copies its input to the sessions' topics.
type member struct {
	*process

	stop    context.CancelFunc
	stopped bool
}

func (m *member) isRunning() bool { return !m.stopped && !m.isDead() }

func (w *world) prepareLoop() {
	if w.loop == shareLoop {
		nc, err := w.cluster.NewClient()
		require.NoError(w, err)
		defer nc.Close()
		require.NoError(w, shareconsumer.CreateClaimLog(w.ctx(), nc, claimLog, nil))
		require.NoError(w, shareconsumer.SetGroupConfig(w.ctx(), nc, loopGroup, map[string]string{
			"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed", "share.delivery.count.limit": "10",
		}))
	}
	w.startMember()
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
	in := txnloop.ShareGroup(loopGroup, []string{loopInput}, shareconsumer.ClaimLog(claimLog))
	if w.loop == consumerLoop { // with few requests while it is idle
		in = txnloop.ConsumerGroup(loopGroup, []string{loopInput},
			kgo.FetchMaxWait(5*time.Second), kgo.HeartbeatInterval(3*time.Second), kgo.SessionTimeout(10*time.Second))
	}
	m := &member{process: w.newProcess(true)}
	loop, err := txnloop.New(m.nc, in, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		tx.Produce(ctx, &kgo.Record{Topic: outputs[r.Partition], Partition: int32(r.Offset % shortPartition), Value: r.Value}, nil)
		return nil
	}), txnloop.ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner())))
	require.NoError(w, err)
	var ctx context.Context
	ctx, m.stop = context.WithCancel(m.ctx)
	w.background.Go(func() {
		if err := loop.Run(ctx); err != nil && ctx.Err() == nil {
			w.Errorf("failure: the loop of %s has ended: %v", m.name, err)
		}
	})
	w.logf("%s runs the loop", m.name)
	w.members = append(w.members, m)
	return true
}

func (w *world) feedLoop() bool {
	if w.loop == noLoop {
		return false
	}
	var records []*kgo.Record
	for range 1 + w.rng.IntN(4) {
		value := fmt.Sprint("input", w.next())
		w.inputs = append(w.inputs, value)
		records = append(records, &kgo.Record{Topic: loopInput, Partition: w.rng.Int32N(2), Value: []byte(value)})
	}
	w.logf("the loop gets %s", describe(records))
	require.NoError(w, w.admin.ProduceSync(w.ctx(), records...).FirstErr())
	return true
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
