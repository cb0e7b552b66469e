package txnloop

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/store"
	"github.com/ktxn/ktxn/internal/recordsize"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnloop/internal/group"
	"github.com/ktxn/ktxn/txnsession"
)

// Tx is the transaction, as one call of the handler sees it. It is safe for concurrent use. Once the
// handler has returned, the methods that write have no effect and report [ErrTxDone], so wait for your
// goroutines before you return.
type Tx struct {
	backDoor

	ctx    context.Context // the context of the call
	values context.Context // has the values of ctx, and is never canceled

	read      []*kgo.Record  // the input as it was read
	copies    []kgo.Record   // the input as the handler has it, in the same order
	topics    []string       // the topics of the input, to which it must not be forwarded; empty with oneTopic
	oneTopic  bool           // the producer ignores the Topic of records
	failures  []int          // how often each record in read has failed; nil if none has
	delivered []int32        // the delivery count of each record in read; nil in a consumer group
	isProbe   bool           // the call is a probe, so its output is discarded
	maxHeld   int64          // the bytes of output beyond which the call writes early, or else is too large
	maxWrites int64          // the bytes of a table's values after which Each ends the call
	onLateUse func(error)    // reports a use after the call that cannot return an error; nil without a loop
	loop      *loopcall.Loop // the Run as a linked handler sees it; nil in txnlooptest
	group     *group.Source  // the member's consumer group; nil in a share group, and without a loop
	outputs   *outputTopics  // the loop's checks of output topics; nil without a loop

	tail *member.Tail // lets the member take back the records that Each has not reached; nil without a loop

	one oneRecord // the memory of read, topics and delivered in a call of one record

	txn          *earlyTxn // nil if the call cannot write before it returns
	cannotEnlist error     // why the call cannot use Enlist, or nil if it can

	mu           sync.Mutex          // guards what follows
	running      bool                // the call has not ended
	held         []member.Output     // the output that has not been written
	heldBytes    int64               // the size of held
	writes       *store.Writes       // the call's access to the table; nil without a table
	snapshots    snapshots           // allocates the records in held
	room         room                // limits held in a concurrent call
	isTooLarge   bool                // the output exceeds maxHeld, and the call cannot write it
	checked      int                 // how many records in held checkOutput has seen
	checkedTopic string              // the last topic that checkOutput has checked
	kept         progress            // what Each has finished
	index        map[*kgo.Record]int // the index of each record in copies; indexOf creates it when it is needed
	rejected     map[int]error       // the causes that were given to Reject, by the index of the record
	skipped      []int               // the indexes of the records that needed no work, according to a linked handler
	inboxCopies  []*kgo.Record       // the records that an inbox's function has got; empty without a table
	misuse       error               // the handler's first mistake that no retry fixes; it ends Run
	timeLimit    time.Duration       // after how long the handler may leave records; 0 if it may not, or after takeTimeLimit
	leftRecords  int                 // how many records at the end of the input are left for another call
}

// oneRecord has the arrays behind the slices of a call with one record, as every concurrent call is. That saves
// an allocation for each.
type oneRecord struct {
	read      [1]*kgo.Record
	topics    [1]string
	delivered [1]int32
}

// begin prepares a new Tx for a call.
func (t *Tx) begin(ctx, values context.Context, read []*kgo.Record) {
	t.ctx = ctx
	t.values = values
	t.read = read
	t.running = true
}

// IsProbe reports whether this call is a probe: a call by which the loop tests for an outage.
//
// Suppose offset 7 has failed for all of [RetryFor], and no other record has succeeded. Either the
// record is bad or a dependency is down. To find out, the loop calls the handler with another record. It
// discards the output, and processes that record again later. A [Retriable] error never causes a probe.
//
// In a consumer group, a probe overtakes an unfinished record only with [ProbeAhead]. The handler then gets 8
// before 7 has succeeded, and must not store 8 as the highest offset that it has applied. It should still call its
// dependencies, because the loop takes a probe that returns nil as proof that there is no outage.
func (t *Tx) IsProbe() bool { return t.isProbe }

// Attempt returns 1 plus the number of times that r has failed since this member got its partition. Use
// it to limit retries: call [Tx.Reject] if the last attempt fails too. Note that an outage then
// dead-letters every record, which [RetryFor] would not.
//
// An error counts if r was the only record of the call, or if it names r, as [Each] and a [*RecordError] do.
// It may be [Retriable], or a panic. A batch handler should name the record: the loop never splits a batch
// that returns [RetryAfter], so Attempt would stay at 1. Output that no broker accepts counts too, if its
// transaction has only r. Other aborted transactions, probes and postponements do not count.
//
// The count is in the member's memory. It starts over at 1 after a restart, when the partition is assigned
// again, or when a share group delivers the record to another member.
//
// r is one of the handler's records, or a copy with its topic, partition and offset. For any other record,
// Attempt returns 1.
func (t *Tx) Attempt(r *kgo.Record) int {
	if t.failures == nil {
		return 1
	}
	i := t.find(r)
	if i < 0 {
		return 1
	}
	return 1 + t.failures[i]
}

// DeliveryCount returns how many times a share group has delivered r, including this delivery. Call it in place of the
// method of kgo.Record, which returns 0 in a loop. The loop's own retries are no deliveries: see [Tx.Attempt]. For a
// record that the group has dropped and the claim log has brought back, the count is the delivery limit plus one.
//
// It returns 0 in a consumer group, for a record that a probe has read without a delivery, and if r is neither one of the
// handler's records nor a copy with its topic, partition and offset.
func (t *Tx) DeliveryCount(r *kgo.Record) int32 {
	if t.delivered == nil {
		return 0
	}
	i := t.find(r)
	if i < 0 {
		return 0
	}
	return t.delivered[i]
}

// find returns the index of r, or of the record that r is a copy of, or -1.
func (t *Tx) find(r *kgo.Record) int {
	if r == nil {
		return -1
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if i, ok := t.indexOf(r); ok {
		return i
	}
	return t.indexByOffset(r)
}

// Produce writes r in the transaction. If r cannot be written, nothing of the call is committed, so
// promise may be nil. Produce copies r, so you may reuse its bytes immediately. If there is a promise, it
// gets r itself with its partition and offset set, so leave the fields of r alone until then. Its Key and
// Value still point into your buffer.
//
// The loop holds the records in memory until it commits the call, so that no transaction is open while
// the handler works. Even a call that takes minutes therefore does not block the consumers of the output.
// The handler must not wait for a promise, because the promise runs only after the handler has returned.
// A promise without an error means that r is written, not that it is committed. If the call fails, the
// promises of its held records get kgo.ErrAborting. So do those of a stuck call, when it finally returns.
//
// Produce can block in two cases. If a call's output exceeds both 64 MiB and [MaxBufferedBytes], the
// loop writes it during the call, and Produce may wait for those writes. With [Concurrency], Produce
// also waits while the buffer is full. Canceling ctx ends either wait, but never drops the record.
//
// To forward one of the handler's records, set its Topic to another topic, or to "" for the
// kgo.DefaultProduceTopic. If you leave the Topic as it is, Run fails, because the loop would process
// the record forever.
func (t *Tx) Produce(ctx context.Context, r *kgo.Record, promise func(*kgo.Record, error)) {
	if ctx == nil {
		ctx = context.Background()
	}
	isFull, err := t.hold(ctx, r, promise)
	switch {
	case err != nil && promise != nil:
		promise(r, err)
	case errors.Is(err, ErrTxDone):
		t.reportLate("Produce")
	case isFull && t.txn == nil:
		t.awaitRoom(ctx)
	case isFull:
		t.startWrite(ctx)
	}
}

var errTooLarge = fmt.Errorf("the output is too large to hold, so the record is processed again in a transaction of its own: %w", kgo.ErrAborting)

// hold adds a copy of r to the held output. isFull reports whether the call now holds too much, and must write its
// output or wait for room.
func (t *Tx) hold(ctx context.Context, r *kgo.Record, promise func(*kgo.Record, error)) (isFull bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.admit(r); err != nil {
		return false, err
	}
	hasOwnContext := writer.HasProgramsContext(r)
	if hasOwnContext {
		ctx = r.Context
	}
	// Expect one output for each input. A call that has produced more probably produces as many extra records again.
	expected := max(len(t.read)-len(t.held), len(t.held)-len(t.read))
	snapshot := t.snapshots.take(r, expected)
	snapshot.Context = t.withoutCancel(ctx)
	var supplied *writer.SuppliedContext
	if promise != nil && !hasOwnContext { // r gets the snapshot's context back, and must not keep it if it is reused
		supplied = writer.Supply(snapshot.Context, r)
		snapshot.Context = supplied
	}
	if t.held == nil {
		t.held = make([]member.Output, 0, len(t.read))
	}
	t.held = append(t.held, member.Output{Record: snapshot, Promise: promiseFor(r, promise, supplied)})
	t.heldBytes += int64(recordsize.Of(r))
	mustWrite := t.txn != nil && t.heldBytes > t.maxHeld
	return mustWrite || t.room.isShort(t.heldBytes), nil
}

// admit returns an error if the call may not produce r. It records a misuse, or that the output is too large. t.mu is held.
func (t *Tx) admit(r *kgo.Record) error {
	switch {
	case !t.running:
		return ErrTxDone
	case r == nil:
		return t.misused(errors.New("the record given to Produce is nil"))
	case t.txn == nil && (t.isTooLarge || t.heldBytes+int64(recordsize.Of(r)) > t.maxHeld):
		t.isTooLarge = true
		return errTooLarge
	case t.room.pending != nil && errors.Is(context.Cause(t.ctx), member.ErrUndone): // the room will never be granted
		return kgo.ErrAborting
	case r.Topic != "" && r.Topic == t.changelog():
		return t.misused(fmt.Errorf("the handler has produced a record to the changelog %q: use the table's Set", r.Topic))
	case slices.Contains(t.topics, r.Topic):
		if i, ok := t.indexOf(r); ok && t.read[i].Topic == r.Topic {
			return t.misused(errorOf(t.read[i], errors.New("the handler has produced the record to the topic that it was read from: set its Topic")))
		}
	}
	return nil
}

// withoutCancel returns the values of ctx. A record whose context is canceled fails its transaction,
// and handlers cancel theirs when they return. The handler's own context costs no allocation.
func (t *Tx) withoutCancel(ctx context.Context) context.Context {
	if ctx == t.ctx {
		return t.values
	}
	return context.WithoutCancel(ctx)
}

// Reject sends r, one of the handler's records, to the [DeadLetters] topic in this transaction, as it
// was read. What the handler has produced for it is committed too. Without such a topic nothing of the
// call is committed, and Run ends with a [*RecordError] that has the cause.
func (t *Tx) Reject(r *kgo.Record, cause error) {
	inTime := t.reject(r, member.Usable(cause))
	if !inTime {
		t.reportLate("Reject")
	}
}

// reject records the first cause for which r is rejected. It returns false if the call has ended.
func (t *Tx) reject(r *kgo.Record, cause error) (inTime bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.running {
		return false
	}
	if cause == nil {
		cause = errors.New("the handler has rejected the record")
	}
	i, ok := t.indexOf(r)
	switch {
	case !ok:
		_ = t.misused(fmt.Errorf("the record given to Reject is none of this call's: %w", cause))
	case t.rejected == nil:
		t.rejected = map[int]error{i: cause}
	case t.rejected[i] == nil:
		t.rejected[i] = cause
	}
	return true
}

// Enlist adds a participant to the transaction, as [txnsession.Session.Enlist] does. It begins the
// transaction if necessary, which is then not committed before the handler returns. It fails, and ends
// Run, if [Concurrency] is above 1.
//
// Several handler calls may share a transaction. The participant can rely on this order:
//
//  1. When Enlist returns, the member's earlier transactions have ended. All output so far, of this
//     call and of earlier ones, has been produced.
//  2. What the call produces after Enlist is held in memory, so it follows whatever the participant
//     writes during the call.
//  3. All output is written before the participant's Flush is called.
//  4. The call's output is written before any output of the next call.
//
// If Flush fails, the loop repeats the transaction until it succeeds, and dead-letters no record for
// that failure.
func (t *Tx) Enlist(p txnsession.Participant, phase txnsession.Phase) (*txnsession.Txn, error) {
	if t.txn == nil || t.cannotEnlist != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		if !t.running {
			return nil, ErrTxDone
		}
		return nil, t.misused(t.cannotEnlist)
	}
	t.txn.turn <- struct{}{}
	defer func() { <-t.txn.turn }()
	if err := t.write(); err != nil {
		return nil, err
	}
	return t.txn.txns.Session().Enlist(p, phase)
}

// reportLate reports that the handler has called a method after it returned.
func (t *Tx) reportLate(method string) {
	if t.onLateUse != nil {
		t.onLateUse(fmt.Errorf("%s had no effect: %w", method, ErrTxDone))
	}
}

// misused records err if it is the handler's first mistake that no retry fixes, and returns it. t.mu is held.
func (t *Tx) misused(err error) error {
	t.misuse = cmp.Or(t.misuse, err)
	return err
}

// indexOf returns the index of r among the handler's copies, which it compares by address. t.mu is held.
func (t *Tx) indexOf(r *kgo.Record) (int, bool) {
	if i := t.kept.records; i < len(t.copies) && r == &t.copies[i] { // Each's current record, the usual case, needs no map
		return i, true
	}
	if t.index == nil {
		t.index = make(map[*kgo.Record]int, len(t.copies))
		for i := range t.copies {
			t.index[&t.copies[i]] = i
		}
	}
	i, ok := t.index[r]
	return i, ok
}

// indexByOffset returns the index of the input record with r's topic, partition and offset, or -1.
func (t *Tx) indexByOffset(r *kgo.Record) int {
	return slices.IndexFunc(t.read, func(read *kgo.Record) bool {
		return read.Offset == r.Offset && read.Partition == r.Partition && read.Topic == r.Topic
	})
}

// end makes the Tx reject further use, and returns the output that it still holds.
func (t *Tx) end() (held []member.Output, bytes int64) {
	t.mu.Lock()
	t.running = false
	t.mu.Unlock()
	if t.txn != nil { // a write may be in progress
		t.txn.turn <- struct{}{}
		defer func() { <-t.txn.turn }()
	}
	return t.takeHeld()
}

// takeHeld removes the held output, and returns it with its size.
func (t *Tx) takeHeld() (held []member.Output, bytes int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	held, bytes = t.held, t.heldBytes
	t.held = nil
	t.heldBytes = 0
	t.checked = 0
	return held, bytes
}
