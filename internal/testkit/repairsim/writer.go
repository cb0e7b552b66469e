package repairsim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

const (
	// stallLimit is how long a call may take, whatever the faults.
	stallLimit = 2 * time.Minute
	// calmLimit is how long all calls of a transaction may take if there is no fault, not counting
	// calmTrips round trips for each.
	calmLimit = 2500 * time.Millisecond
	calmTrips = 20

	shortTimeout = 40 * time.Second
	longTimeout  = 15 * time.Minute
	// outageTimeout is shorter than many outages.
	outageTimeout = 8 * time.Second
)

// writer is a transactional ID of the application, and the session that owns it.
type writer struct {
	id     string
	slot   int32 // the partition of consumed whose offsets it commits
	owners int   // how many clients have had the ID

	proc     *process
	producer *producer.Producer // nil: the next step takes over the ID
	timeout  time.Duration
	txn      *txn // nil: none is open
	waited   time.Duration
}

// call makes a call of the session, and checks its duration and error.
func (w *world) call(wr *writer, what string, fn func(context.Context) error) error {
	w.Helper()
	ctx, cancel := context.WithTimeout(wr.proc.ctx, stallLimit)
	defer cancel()
	began := time.Now()
	err := fn(ctx)
	w.logf("%s in %s: %s: %v after %v", wr.id, wr.proc.name, what, err, time.Since(began))
	wr.proc.observe(err)
	if wr.proc.isDead() {
		return err
	}
	if ctx.Err() != nil {
		w.Fatalf("stall: %s has not returned in %v", what, stallLimit)
	}
	if w.lossy { // outages explain errors and delays
		return err
	}
	isZombie, mayTimeOut := slices.Contains(w.zombies, wr), wr.timeout == shortTimeout
	if txnsession.IsFenced(err) && !isZombie {
		w.Fatalf("failure: %s is fenced, but nobody has taken it over", wr.id)
	}
	// Without READ, a neighbor's long transaction can look like a lost marker after a broken connection or a
	// takeover. Nobody else has offsets pending in the session's partitions of consumed.
	mayMistake := !w.readTopics && strings.HasPrefix(what, "Produce") && (w.cuts || w.mutes || wr.owners > 1)
	if errors.Is(err, txnsession.ErrLostMarker) && !mayMistake {
		w.Fatalf("failure: ErrLostMarker without a reason to suspect one: %s", what)
	}
	if err != nil && !w.cuts && !isZombie && !mayTimeOut && !errors.Is(err, txnsession.ErrLostMarker) {
		w.Fatalf("failure: %s has failed, but no connection was broken: %v", what, err)
	}
	if wr.proc.started.After(w.disturbed) && len(wr.proc.cuts)+len(wr.proc.muted) == 0 && !isZombie {
		if wr.waited += max(0, time.Since(began)-calmTrips*w.latency); wr.waited > calmLimit {
			w.Fatalf("delay: a transaction has waited for %v without a fault", wr.waited)
		}
	}
	return err
}

// start gives the ID a new session, in a new process or in one that is running.
func (w *world) start(wr *writer) bool {
	wr.owners++
	wr.proc = pickIf(w, w.processes, func(p *process) bool { return !p.isDead() && !p.forLoop })
	if wr.proc == nil || w.oneIn(2) {
		wr.proc = w.newProcess(false)
	}
	wr.timeout, wr.txn, wr.waited = pick(w, shortTimeout, longTimeout, longTimeout), nil, 0
	if w.lossy && w.oneIn(2) {
		wr.timeout = outageTimeout
	}
	if wr.proc.blind {
		wr.timeout = longTimeout
	}
	wr.producer = w.newProducer(wr.proc, wr.id, wr.timeout)
	wr.proc.writing.Store(true)
	defer wr.proc.writing.Store(false)
	if w.call(wr, "Initialize", wr.producer.Initialize) != nil {
		wr.producer = nil
	}
	return wr.producer != nil
}

func (w *world) newProducer(proc *process, id string, timeout time.Duration) *producer.Producer {
	p, err := producer.NewTransactional(proc.nc, id, kgo.RecordPartitioner(kgo.ManualPartitioner()),
		producer.SessionOpts(txnsession.TransactionTimeout(timeout)))
	require.NoError(w, err)
	w.background.Go(func() {
		<-proc.ctx.Done()
		_ = p.Close(proc.ctx) // fails, because the process has no network
	})
	return p
}

func (wr *writer) isRunning() bool { return wr.producer != nil && !wr.proc.isDead() }
func (wr *writer) isOpen() bool    { return wr.isRunning() && wr.txn != nil }

// begin reports whether wr has an open transaction, after beginning one if necessary.
func (w *world) begin(wr *writer) bool {
	if !wr.isRunning() && !w.start(wr) {
		return false
	}
	if wr.txn != nil {
		return true
	}
	wr.waited = 0
	if w.call(wr, "Begin", wr.producer.Begin) != nil {
		wr.producer = nil
		return false
	}
	wr.txn = w.newTxn(wr.id)
	return true
}

// work makes a call in the open transaction, and aborts after an error as an application does.
func (w *world) work(wr *writer, what string, fn func(context.Context) error) bool {
	w.Helper()
	wr.proc.writing.Store(true)
	err := w.call(wr, what, fn)
	wr.proc.writing.Store(false)
	if err != nil {
		w.end(wr, false)
	}
	return err == nil
}

func (w *world) produce() bool {
	if wr := pick(w, w.writers...); w.begin(wr) {
		w.write(wr)
	}
	return true
}

func (w *world) produceAsync() bool {
	if wr := pick(w, w.writers...); w.begin(wr) {
		w.buffer(wr)
	}
	return true
}

// buffer leaves the records' errors to Commit.
func (w *world) buffer(wr *writer) {
	records, proc := w.newRecords(wr.txn), wr.proc
	w.logf("%s in %s: Produce %s", wr.id, wr.proc.name, describe(records))
	for _, r := range records {
		wr.producer.Produce(proc.ctx, r, func(_ *kgo.Record, err error) { proc.observe(err) })
	}
}

func (w *world) write(wr *writer) bool {
	records := w.newRecords(wr.txn)
	return w.work(wr, "ProduceSync "+describe(records), func(ctx context.Context) error {
		return wr.producer.ProduceSync(ctx, records...).FirstErr()
	})
}

func (w *world) sendOffsets() bool {
	if !w.offsets {
		return false
	}
	if wr := pick(w, w.writers...); w.begin(wr) {
		w.send(wr, place{w.pickGroup(), wr.slot}, w.next())
	}
	return true
}

func (w *world) send(wr *writer, at place, offset int64) bool {
	wr.txn.offsets[at] = offset
	return w.work(wr, fmt.Sprint("SendOffsets ", at, " ", offset), func(ctx context.Context) error {
		return wr.producer.SendOffsets(ctx, offsetAt(at, offset), txnsession.Unfenced(at.group))
	})
}

func offsetAt(at place, offset int64) map[string]map[int32]kgo.EpochOffset {
	return map[string]map[int32]kgo.EpochOffset{consumed: {at.slot: {Epoch: -1, Offset: offset}}}
}

func (w *world) transact() bool {
	wr := pick(w, w.writers...)
	if w.begin(wr) && w.write(wr) && (!w.offsets || w.send(wr, place{w.pickGroup(), wr.slot}, w.next())) {
		w.conclude(wr, !w.oneIn(3))
	}
	return true
}

// handOverGroup gives a group's next batch to another session, as a pool does, and the first session a
// batch of any group. Both transactions stay open while the first session loses its connections.
func (w *world) handOverGroup() bool {
	first, group := pick(w, w.writers...), w.pickGroup()
	second := pickIf(w, w.writers, func(wr *writer) bool { return wr != first })
	if !w.offsets || second == nil {
		return false
	}
	send := func(wr *writer, group string) bool { return w.begin(wr) && w.send(wr, place{group, wr.slot}, w.next()) }
	if send(first, group) {
		w.conclude(first, w.oneIn(2))
	}
	if send(second, group) && send(first, w.pickGroup()) && w.reset(first.proc) && w.oneIn(2) {
		w.idle(21 * time.Second)
	}
	return true
}

func (w *world) endAny(commit bool) bool {
	wr := pickIf(w, w.writers, (*writer).isOpen)
	if wr != nil {
		w.conclude(wr, commit)
	}
	return wr != nil
}

func (w *world) conclude(wr *writer, commit bool) {
	w.end(wr, commit)
	if w.oneIn(2) { // so that no later commit hides a wrong offset
		wr.slot = w.newSlot()
	}
}

// end ends the open transaction, records what the session has reported, and returns whether it is committed.
func (w *world) end(wr *writer, commit bool) bool {
	txn := wr.txn
	wr.txn = nil
	if commit {
		switch err := w.call(wr, "Commit", wr.producer.Commit); {
		case err == nil:
			txn.outcome = committed
			return true
		case !txnsession.IsNotCommitted(err):
			txn.outcome, wr.producer = inDoubt, nil
			return false
		}
	}
	if txnsession.IsFatal(wr.producer.TransactionSession().Err()) || w.call(wr, "Abort", wr.producer.Abort) != nil {
		wr.producer = nil
	}
	return false
}

// abortAndRetry sends the offsets of an aborted transaction again in the next one.
func (w *world) abortAndRetry() bool {
	wr := pickIf(w, w.writers, func(wr *writer) bool { return wr.isOpen() && len(wr.txn.offsets) > 0 })
	if wr == nil {
		return false
	}
	offsets := wr.txn.offsets
	w.end(wr, false)
	if !w.begin(wr) {
		return true
	}
	w.cut(wr.proc, kmsg.TxnOffsetCommit, 0)
	for _, group := range groups {
		if offset, sent := offsets[place{group, wr.slot}]; sent && !w.send(wr, place{group, wr.slot}, offset) {
			break
		}
	}
	return true
}

// restart closes a session, which aborts its open transaction.
func (w *world) restart() bool {
	wr := pickIf(w, w.writers, (*writer).isRunning)
	if wr == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(wr.proc.ctx, stallLimit)
	defer cancel()
	w.logf("%s: Close: %v", wr.id, wr.producer.Close(ctx))
	w.start(wr)
	return true
}

func (w *world) crash() bool {
	wr := pickIf(w, w.writers, (*writer).isRunning)
	if wr != nil {
		w.logf("%s dies", wr.proc.name)
		wr.proc.kill()
	}
	return wr != nil
}

func (w *world) crashAtRequest() bool {
	wr := pickIf(w, w.writers, (*writer).isRunning)
	if wr != nil {
		wr.proc.fuse.Store(1 + w.rng.Int64N(12))
	}
	return wr != nil
}

// abandon leaves the session of wr running, with its background checks, for another to take over the ID.
func (w *world) abandon(wr *writer) {
	if wr.isRunning() {
		w.zombies = append(w.zombies, new(*wr))
	}
	wr.producer, wr.txn = nil, nil
}

func (w *world) takeOver() bool {
	wr := pickIf(w, w.writers, (*writer).isRunning)
	if wr != nil {
		w.abandon(wr)
		w.start(wr)
	}
	return wr != nil
}

// failToTakeOver has a rival describe the ID, but never initialize it. The rival's process keeps running.
func (w *world) failToTakeOver() bool {
	wr := pickIf(w, w.writers, (*writer).isRunning)
	if wr == nil {
		return false
	}
	rival := w.newProcess(false)
	lost := rival.inject(faultnet.Fault{Key: int16(kmsg.InitProducerID), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.CutBefore})
	defer lost.Remove()
	rival.cuts = append(rival.cuts, lost)
	ctx, cancel := context.WithTimeout(rival.ctx, time.Second)
	defer cancel()
	w.logf("%s fails to take over %s", rival.name, wr.id)
	p := w.newProducer(rival, wr.id, longTimeout)
	require.Error(w, p.Initialize(ctx))
	require.NoError(w, p.Close(w.ctx()))
	return true
}

func (w *world) zombieWrites() bool {
	zombie := pickIf(w, w.zombies, (*writer).isOpen)
	if zombie != nil {
		w.write(zombie)
	}
	return zombie != nil
}

func (w *world) zombieCommits() bool {
	zombie := pickIf(w, w.zombies, func(wr *writer) bool { return wr.isOpen() && len(wr.txn.values) > 0 })
	if zombie != nil {
		w.end(zombie, true)
	}
	return zombie != nil
}
