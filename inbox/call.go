package inbox

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/txnloop"
)

// The inbox is a loop's handler, and reaches the loop's timeouts, group and lifetime through
// internal/loop/loopcall. Tests cite its rules by number:
//
//  1. Insert a mark for each record, in the transaction that has its effect. Storing only the highest
//     offset would lose records: in a share group or with Concurrency, offset 8 can finish before 7,
//     and 7 would then be skipped. One sorted INSERT comes first, and its row count tells whether all,
//     none or some of the marks are new.
//  2. Never commit a probe, since it has overtaken a record and its effect would be out of order. The
//     loop takes any success as proof that there is no outage, and may then dead-letter a failing
//     record. So run a probe even if its record has a mark, and tell the loop which records were only
//     skipped. The inbox's own database errors are Retriable, because no record is at fault. So are
//     the function's lock timeouts and deadlocks, or a long migration would dead-letter good records.
//  3. Hash the timestamp, key and value into the mark. A recreated topic reuses offsets, and the old
//     marks would make the inbox skip its records.
//  4. Produce only through the outbox. Suppose that the SQL transaction commits and the loop's Kafka
//     transaction is aborted. The redelivered record is skipped, so direct output would be lost.
//  5. Leave no mark for a rejected record. If the transaction with its dead letter were aborted, the
//     redelivered record would be skipped, and get no dead letter. So roll back, commit the records
//     before it, and try it again as the first of a transaction. If only some of a transaction's marks
//     exist already, roll back and try half as many records.
//  6. Limit how long a transaction may idle. A frozen member keeps its marks locked, so its successor's
//     calls for those records would time out until good records became dead letters. Only PostgreSQL
//     can set the limit per transaction; elsewhere it belongs in the DSN.
//  7. Trim in small batches, and only marks that are both below the group's offset and older than
//     KeepFor. By age alone, a long outage would remove the marks of records that are yet to be
//     redelivered. By offset alone, a frozen member could wake up and apply its records again. A
//     redelivery resets the age.
//  8. Check the effect of each statement that follows the application's function. If that has set a
//     tenant's search_path, the marks of unfinished records would be deleted from the tenant's table and
//     stay in ours, and those records would be skipped. Roll back instead, and try fewer records.
//  9. Do not trust a rollback on MySQL. DDL in the function commits all marks implicitly, so after a failure
//     the unfinished records would be skipped. A canary row shows that this has happened: delete their
//     marks, and stop. If the process dies first, the canary stays, and no member skips a record.
//  10. On SQLite, run one transaction at a time, and pause during a backlog. Writers poll for the one lock
//     instead of queuing, so the application and the relay would never find it free.
//  11. Give way in a conflict. A batch locks rows in the order of its records, so it can deadlock with
//     transactions that no single record would. From the second record on, wait only briefly for a lock;
//     then roll back, and use smaller transactions for a while. The first record waits as usual. If its
//     call times out, retry with a lock timeout, which tells a locked row from a record that hangs.
//
// Rules 12 to 18 are in lastmark.go, floor.go, trim.go, owntx.go, isolation.go, origins.go and twins.go.
//
// These alternatives were rejected:
//
//   - A savepoint per record would spare the rollbacks. But each costs a round trip, and PostgreSQL
//     slows down beyond 64 subtransactions.
//   - A savepoint could replace the canary. But a deadlock removes it too, after which the marks may be
//     another member's, and it tells nothing once the connection is lost.
//   - RETURNING would tell which marks are new, but MySQL lacks it.
//   - A topic ID could replace the hash, but a record does not carry one.

// call is one call of a handler. Usually it takes one SQL transaction.
type call struct {
	loopcall.Call
	handler *handler
	// timeLimit is how long the call may work before it commits the finished records and tries to leave the rest.
	timeLimit time.Duration
	// idleTimeout is how long a transaction may idle on PostgreSQL (rule 6), or 0 for the connection's own setting.
	idleTimeout time.Duration

	records []*kgo.Record // the records that are not done yet
	marks   []mark        // marks[i] is the mark of records[i]
	origins origins       // the marks of the replayed records' originals (rule 17)
	// isSkipping is set if all records of the last transaction had marks. The next ones probably have marks too, so
	// the function's pace does not limit how many are tried.
	isSkipping bool
	checks     checks
}

// run works through the records in order. A transaction that has to be rolled back is followed by a
// smaller one, and one that succeeds by a larger one, so the work stays linear in the number of records.
func (c *call) run(ctx context.Context) error {
	if !c.IsProbe() {
		if err := c.handler.probeMisuse.Swap(nil); err != nil {
			return c.Misused(*err)
		}
	}
	began := time.Now()
	total := len(c.records)
	size := total
	for len(c.records) > 0 {
		hasProgressed := len(c.records) < total
		if hasProgressed && time.Since(began) > c.timeLimit {
			hasLeft := c.Leave(len(c.records))
			if hasLeft {
				return nil
			}
		}
		done, next, err := c.transact(ctx, min(size, len(c.records), maxMarks))
		if err != nil {
			return err
		}
		c.records = c.records[done:]
		c.marks = c.marks[done:]
		size = next
	}
	return nil
}

// transact tries the first n records in one transaction. It returns how many are done, and how many to
// try next.
func (c *call) transact(ctx context.Context, n int) (done, next int, err error) {
	fits := c.handler.pace.size() // 0 before the handler's first commit
	if fits > 1 && n > 1 {
		mayBatch := c.mayBatch(ctx) // rule 16
		if !mayBatch {
			fits = 1
		}
	}
	tx, err := c.handler.newAttempt(ctx)
	if errors.Is(err, ErrInvalid) {
		return 0, 0, c.Misused(fail("begin", err))
	} else if err != nil {
		return 0, 0, retriable("begin", err)
	}
	defer func() { // also after a panic or runtime.Goexit
		tx.close()
		if failure := c.checkRollback(ctx, tx); failure != nil {
			if c.IsProbe() && errors.Is(failure, ErrInvalid) {
				c.handler.probeMisuse.Store(new(failure))
			}
			err = errors.Join(failure, err)
		}
	}()

	if fits > 0 && !c.isSkipping {
		n = min(n, fits)
	}
	inserted, err := c.insertMarks(ctx, tx.transaction, n)
	c.isSkipping = inserted == 0
	switch {
	case sqltext.IsReadOnly(err):
		disconnect(ctx, tx, tx.dialect)
		return 0, 0, err
	case err != nil:
		return 0, 0, err
	case c.IsProbe():
		return 1, 1, c.probe(ctx, tx, inserted == 0)
	case inserted == 0:
		return n, 2 * n, c.skip(ctx, tx, n)
	case inserted != int64(n): // only some marks are new, and Exec does not tell which
		return 0, max(n/2, 1), c.checkCount(inserted, n)
	case n > max(fits, 1):
		// In particular, the first transaction has one record. A function that commits it by mistake is
		// then found out before it has committed the marks of records that it has not seen.
		return 0, max(fits, 1), nil
	case n > 1:
		mayBatch, err := c.confirmBatch(ctx, tx)
		if !mayBatch {
			return 0, 1, err
		}
	}
	return c.applyAndCommit(ctx, tx, n, fits == 0)
}

// applyAndCommit calls the application's function for the first n records, whose marks tx has inserted, and commits
// those that finish in time. isFirst is set before the handler's first commit. The results are those of transact.
func (c *call) applyAndCommit(ctx context.Context, tx *attempt, n int, isFirst bool) (done, next int, err error) {
	if err := c.prepare(ctx, tx, c.marks[:n]); err != nil {
		return 0, 0, err
	}
	began := time.Now()
	done, err = c.apply(ctx, tx, n)
	if err != nil {
		return c.rollBackFailed(ctx, tx, done, n, err)
	}
	// At this pace, fits records take half the limit. Aim at that, because removing the marks of unfinished records is slow.
	fits := int64(done) * int64(c.timeLimit/2) / int64(max(time.Since(began), 1))
	fits = max(fits, 1)
	err = c.commit(ctx, tx, c.marks[done:n])
	switch {
	case errors.Is(err, errMarksHidden): // rule 8
		return 0, int(fits), nil
	case done > 1 && sqltext.IsConflict(err): // rule 11, at a deferred constraint
		return 0, c.handler.pace.shrink(done), nil
	case err != nil:
		return 0, 0, err
	}
	c.checks.recordCommit(c.marks[:done])
	c.handler.pace.fits.Store(min(fits, maxMarks))
	if isFirst {
		return done, maxMarks, nil
	}
	return done, 2 * done, nil
}

// skip passes over the first n records, which have marks. It renews those, because a member that was frozen
// for a moment may hold the records too. After an outage longer than KeepFor, their marks would otherwise be
// trimmed as soon as this call is committed.
func (c *call) skip(ctx context.Context, tx *attempt, n int) error {
	if err := c.checkNoCanary(ctx, tx.transaction); err != nil {
		return err
	}
	if err := c.handler.box.renew(ctx, tx, c.marks[:n]); err != nil {
		return retriable("mark", err)
	}
	c.Skipped(c.records[:n])
	if err := tx.Commit(); err != nil {
		return retriable("commit", err)
	}
	c.checks.recordCommit(c.marks[:n])
	return nil
}

// checkCount ends Run if the driver has reported an impossible number of inserted rows.
func (c *call) checkCount(inserted int64, marks int) error {
	if inserted < 0 || inserted > int64(marks) {
		return c.Misused(fail("mark", invalidf("the driver reports %d affected rows for %d marks", inserted, marks)))
	}
	return nil
}

// prepare runs the statements between the marks and the application's function.
func (c *call) prepare(ctx context.Context, tx *attempt, inserted []mark) error {
	err := c.insertCanary(ctx, tx, inserted)
	if deadline, ok := ctx.Deadline(); ok && err == nil && c.handler.pace.hasTimedOut() { // rule 11
		err = tx.limitLockWaits(ctx, time.Until(deadline)/2)
	}
	return retriable("mark", err)
}

// apply calls the application's function for up to n records, and returns how many have succeeded. It stops at the
// first error, and starts no further record after the time limit.
func (c *call) apply(ctx context.Context, tx *attempt, n int) (done int, _ error) {
	began := time.Now()
	for ; done < n; done++ {
		if done > 0 && time.Since(began) > c.timeLimit {
			break
		}
		if ctx.Err() != nil {
			return done, context.Cause(ctx)
		}
		if done == 1 { // rule 11
			if err := tx.limitLockWaits(ctx, batchLockWait); err != nil {
				return done, c.classify(ctx, "handle", err)
			}
		}
		if err := tx.handle(c.ForHandler(ctx, c.records[done])); err != nil {
			return done, err
		}
		tx.applied++
	}
	return done, nil
}

// probe tries the first record and rolls back, since it has overtaken another.
//
// The loop takes its success as proof that there is no outage, so the function is called even if the
// record has a mark. That is the usual case in a share group, which probes with a record that has succeeded.
// If the function then runs into the row that it has inserted before, that is proof too.
func (c *call) probe(ctx context.Context, tx *attempt, isMarked bool) error {
	inserted := c.marks[:1]
	if isMarked {
		inserted = nil
	}
	if err := c.prepare(ctx, tx, inserted); err != nil {
		return err
	}
	_, err := c.apply(ctx, tx, 1)
	if err == nil || (isMarked && isDuplicateKey(err)) {
		return c.classify(ctx, "roll back", tx.Rollback())
	}
	_, _, err = c.rollBackFailed(ctx, tx, 0, 1, err)
	return err
}

// rollBackFailed rolls back a transaction of n records in which the record at index i has failed with cause. It
// decides whether to try fewer records, reject the record, or fail the call. Its results are those of transact.
func (c *call) rollBackFailed(ctx context.Context, tx *attempt, i, n int, cause error) (done, next int, _ error) {
	rollbackErr := tx.Rollback()
	callTimedOut := errors.Is(ctx.Err(), context.DeadlineExceeded)
	statementTimedOut := ctx.Err() == nil && sqltext.IsTimeout(cause)
	if callTimedOut || statementTimedOut {
		c.handler.pace.noteTimeout()
		if !tx.hasShortWaits { // rule 11
			cause = txnloop.Retriable(cause)
		}
	}
	switch {
	case ctx.Err() != nil: // a rollback may then fail on a healthy connection, and a record that hangs is at fault
		return 0, 0, c.errorOf(i, cause)
	case rollbackErr != nil && !sqltext.IsTimeout(cause): // after a timeout, pgdriver closes its connection itself
		// The cause is likely the lost connection, so not even a rejection counts.
		return 0, 0, fmt.Errorf("%w, after: %w", c.classify(ctx, "roll back", rollbackErr), c.errorOf(i, cause))
	case i > 0 && mayBeConflict(cause): // rule 11
		return 0, c.handler.pace.shrink(i), nil
	case !isRejection(cause):
		return 0, 0, c.errorOf(i, cause)
	case i > 0: // the rejection may depend on the records before it, so commit those first
		return 0, i, nil
	}
	c.Reject(c.records[0], cause)
	return 1, max(n/2, 1), nil
}

// commit commits tx without the marks of the unfinished records. If the response is lost, the retry finds
// out by the marks.
func (c *call) commit(ctx context.Context, tx *attempt, unfinished []mark) error {
	if err := c.removeMarks(ctx, tx, unfinished); err != nil {
		return c.classify(ctx, "mark", err)
	}
	if err := c.deleteCanary(ctx, tx); err != nil {
		return err
	}
	return c.classify(ctx, "commit", tx.Commit())
}

// classify turns the error of a statement that follows the application's function into the call's error. That ends Run
// if the function has ended the transaction, is an ordinary failure if the function's writes have caused it, and is
// otherwise Retriable. classify returns nil if err is nil.
func (c *call) classify(ctx context.Context, op string, err error) error {
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
	case isTxDone(err):
		return c.Misused(fail(op, invalidf("the handler must neither commit nor roll back its transaction: %w", err)))
	case isCausedByWrites(err):
		return fail(op, err)
	case c.idleTimeout > 0 && c.handler.box.table.Dialect == sqltext.Postgres:
		err = fmt.Errorf("%w (if the handler waits for over %v between statements, raise inbox.IdleTimeout)", err, c.idleTimeout)
	}
	return retriable(op, err)
}

// errorOf attributes err to the record at index i. A transient error of the database becomes Retriable.
func (c *call) errorOf(i int, err error) error {
	if sqltext.IsTransient(err) && !txnloop.IsRetriable(err) { // rule 2
		err = txnloop.Retriable(err)
	}
	r := c.AsRead(c.records[i])
	return &txnloop.RecordError{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Err: err}
}

// retriable wraps an error of the inbox's own statements, unless it is nil. No record is at fault.
func retriable(op string, err error) error { return txnloop.Retriable(fail(op, err)) }
