package randomtest_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

// What some seed of TestDrops must reach.
const (
	droppedIsHandled   = "a dropped record gets its result"
	droppedIsLetter    = "a dropped record becomes a dead letter"
	plainlyFinished    = "a plain consumer accepts or rejects a record"
	skippedOnPurpose   = "an operator skips records"
	recoveredByRequest = "an operator recovers the records that a move has passed"
)

// TestDrops restarts a share group's loop during outages, until the group drops records. In between, a plain consumer
// finishes some records, and an operator moves the group past others. Each record that neither has withdrawn must have
// one result or dead letter.
func TestDrops(t *testing.T) {
	const seeds = defaultSeeds / 4
	seen := new(coverage)
	t.Cleanup(func() { // after the parallel subtests
		if t.Failed() || seen.count(seedFinished) < seeds {
			return
		}
		for _, name := range []string{droppedIsHandled, droppedIsLetter, plainlyFinished, skippedOnPurpose, recoveredByRequest} {
			require.Positive(t, seen.count(name), "no seed has reached %q", name)
		}
	})
	runSeeds(t, seeds, func(t *testing.T, seed uint64) {
		d := newDrops(t, seed, seen)
		for range 1 + d.rand.IntN(3) {
			d.writeSome()
			d.restartInOutage()
			if d.oneIn(2) {
				d.finishPlainly()
			}
			if d.oneIn(2) {
				d.moveToEnd()
			}
		}
		d.writeSome()
		d.runMember(2*time.Minute, 0, -1)
		d.checkResults()
		seen.add(seedFinished)
	})
}

// drops is a seed of TestDrops.
type drops struct {
	*world
	admin     *netclient.Client
	withdrawn map[int]bool    // the inputs that a plain consumer has finished, or an operator has skipped
	passed    readback.Passed // after the latest outage
}

func newDrops(t *testing.T, seed uint64, seen *coverage) *drops {
	s := calmScenario(seed, shareGroups[:1])
	s.seen = seen
	s.partitions = setting[int32](s, "partitions", 1, 2)
	s.deliveryLimit = setting(s, "delivery limit", 3, 5)
	s.concurrency = option(s, txnloop.Concurrency, 1, 1, 4)
	s.maxRecords = option(s, txnloop.MaxRecords, 1, 5, 500)
	if s.hasDeadLetters = s.oneIn(2); s.hasDeadLetters {
		option(s, txnloop.DeadLetters, letterTopic)
	}
	d := &drops{world: newWorld(t, s), withdrawn: make(map[int]bool)}
	var err error
	d.admin, err = d.cluster.NewClient(kgo.WithLogger(new(testkit.Log)))
	require.NoError(t, err)
	t.Cleanup(d.admin.Close)
	return d
}

func (d *drops) writeSome() {
	inputs := make([]*input, 1+d.rand.IntN(10))
	for i := range inputs {
		inputs[i] = d.plainInput(d.topics[0], d.rand.Int32N(d.partitions))
	}
	d.write(inputs)
}

// restartInOutage stops or kills one process after another, whose handler fails at every record.
func (d *drops) restartInOutage() {
	for range 1 + d.rand.IntN(d.deliveryLimit+3) {
		p := d.startWith(func(context.Context, *txnloop.Tx, []*kgo.Record) error { return errors.New("the database is down") })
		wait.Sleep(d.t.Context(), time.Second+d.upTo(4*time.Second))
		if d.oneIn(2) {
			p.die()
		}
		d.shutDown()
	}
	wait.Sleep(d.t.Context(), time.Minute) // until a dead member has left the group, and its transaction has timed out
	var err error
	d.passed, err = readback.PassedBy(d.t.Context(), d.client, group, d.topics[0])
	require.NoError(d.t, err)
}

// finishPlainly runs a member that accepts or rejects a few records outside a transaction.
func (d *drops) finishPlainly() {
	consumer, err := shareconsumer.New(d.admin, group, shareconsumer.Topics(d.topics...), shareconsumer.ClaimLog(claimTopic))
	require.NoError(d.t, err)
	ctx, cancel := context.WithTimeout(d.t.Context(), 3*time.Second)
	defer cancel()
	for polls := 1 + d.rand.IntN(3); polls > 0 && ctx.Err() == nil; polls-- {
		batch, err := consumer.Poll(ctx, 1+d.rand.IntN(3))
		require.True(d.t, err == nil || ctx.Err() != nil, "Poll: %v", err)
		for _, r := range batch.Records {
			in, err := d.inputOf(r.Record)
			require.NoError(d.t, err)
			require.False(d.t, d.withdrawn[in.id], "%v comes back", in)
			d.logf("a plain consumer finishes %v", in)
			d.seen.add(plainlyFinished)
			d.withdrawn[in.id] = true
			r.Ack(pick(d, kgo.AckAccept, kgo.AckReject))
		}
	}
	require.NoError(d.t, consumer.Close(d.t.Context()))
}

// moveToEnd moves the group past all records, and then skips or recovers the unfinished ones.
func (d *drops) moveToEnd() {
	ctx, topic, admin := d.t.Context(), d.topics[0], kadm.NewClient(d.client)
	d.writeSome()
	ends, err := admin.ListEndOffsets(ctx, topic)
	require.NoError(d.t, err)
	altered, err := admin.AlterShareGroupOffsets(ctx, group, ends.Offsets())
	require.NoError(d.t, errors.Join(err, altered.Error()))
	if d.oneIn(2) {
		d.checkLoopAsks()
	}
	if d.oneIn(2) {
		d.logf("an operator moves the group, and recovers the records")
		d.seen.add(recoveredByRequest)
		require.NoError(d.t, shareconsumer.MarkDropped(ctx, d.admin, claimTopic, group, topic))
		return
	}
	d.logf("an operator moves the group, and skips the records")
	d.seen.add(skippedOnPurpose)
	require.NoError(d.t, shareconsumer.MarkSkipped(ctx, d.admin, claimTopic, group, topic))
	letters := d.lettersByInput()
	for _, in := range d.inputs {
		d.withdrawn[in.id] = d.withdrawn[in.id] || len(letters[in.id]) == 0
	}
}

// checkLoopAsks requires that a loop which starts behind a move handles nothing, and names both commands.
func (d *drops) checkLoopAsks() {
	loop, err := txnloop.New(d.admin, d.source(0), func(_ context.Context, _ *txnloop.Tx, records []*kgo.Record) error {
		d.errorf("the handler gets %d records before the operator has decided", len(records))
		return nil
	}, d.opts...)
	require.NoError(d.t, err)
	ctx, cancel := context.WithTimeout(d.t.Context(), time.Minute)
	defer cancel()
	err = loop.Run(ctx)
	require.ErrorContains(d.t, err, "ktxn claims skip")
	require.ErrorContains(d.t, err, "ktxn claims recover")
}

func (d *drops) lettersByInput() map[int][]*kgo.Record {
	letters := make(map[int][]*kgo.Record)
	for _, r := range d.read(letterTopic) {
		id := d.inputIDOf(r)
		letters[id] = append(letters[id], r)
	}
	return letters
}

func (d *drops) checkResults() {
	d.cluster.Advance(time.Hour)
	outcomes := make(map[int]int)
	for _, r := range d.read(outputTopic) {
		in := d.inputs[d.inputIDOf(r)]
		outcomes[in.id]++
		if d.passed.ShowsDrop(in.record.Partition, in.record.Offset, r) {
			d.seen.add(droppedIsHandled)
		}
	}
	for id, letters := range d.lettersByInput() {
		outcomes[id] += len(letters)
		switch cause := headerOf(letters[0], "__connect.errors.exception.message"); {
		case strings.Contains(cause, "dropped the record"):
			d.seen.add(droppedIsLetter)
		case !strings.Contains(cause, "deliveries"):
			d.errorf("%v was dead-lettered before the delivery limit: %s", d.inputs[id], cause)
		}
	}
	for _, in := range d.inputs {
		want := 1
		if d.withdrawn[in.id] {
			want = 0
		}
		if outcomes[in.id] != want {
			d.errorf("%v has %d results and dead letters, instead of %d", in, outcomes[in.id], want)
		}
	}
}
