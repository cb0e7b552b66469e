package main

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnsession"
)

// A transaction that the command finds at the coordinator may have a running writer, of any client.
// That writer can end it and begin another with the same epoch, even on a TV2 cluster if it is an older
// client. The start time is therefore compared just before the transaction is ended. There is no flag
// for AllowResumeOldRules, because running the same command again could then end a later transaction.

// endResult is what has become of a transaction that was to be committed or aborted.
type endResult string

const (
	resultPending   endResult = "" // it is open, or has not been looked up
	resultCommitted endResult = "committed"
	resultAborted   endResult = "aborted"
	resultUnknown   endResult = "unknown"
	resultNotTried  endResult = "not tried"
	resultNotOpen   endResult = "not open"
	resultNotFound  endResult = "not found"
)

// endBatch commits or aborts transactions.
type endBatch struct {
	c      *cluster
	wanted endResult // wanted is resultCommitted or resultAborted.
}

// eachTxnRow calls do for the rows concurrently, and step after each row.
func eachTxnRow(rows []*txnRow, step func(), do func(*txnRow)) {
	var workers errgroup.Group
	workers.SetLimit(128)
	for _, row := range rows {
		workers.Go(func() error {
			do(row)
			step()
			return nil
		})
	}
	_ = workers.Wait() // they return no error
}

// lookUp sets the result of each row whose transaction is not open, so that only the open ones stay pending.
// It changes nothing in the cluster.
func (b *endBatch) lookUp(ctx context.Context, rows []*txnRow, step func()) {
	eachTxnRow(rows, step, func(row *txnRow) {
		if !row.onlyID {
			b.lookUpTxn(ctx, row, resultNotTried)
			return
		}
		switch t, err := b.c.describeTxn(ctx, row.txn.TransactionalID); {
		case errors.Is(err, kerr.TransactionalIDNotFound):
			row.result, row.detail = resultNotFound, unknownIDText
		case err != nil:
			row.result, row.detail = resultNotTried, txnErrorText(err)
		case t.state().IsOngoing():
			row.txn = t.Prepared
			row.onlyID = false
		default:
			row.result, row.detail = resultNotOpen, t.stateText()
		}
	})
}

// isReportedOpen reports whether a batched DescribeTransactions shows p as open. The coordinator is not
// confirmed, because a stale one cannot end the transaction.
func (b *endBatch) isReportedOpen(ctx context.Context, p txnsession.PreparedTxn) bool {
	st, _ := door.Of(b.c.nc).DescribeBatched(ctx, p.TransactionalID)
	if st == nil || p.Empty {
		return false
	}
	hasSameIdentity := st.ProducerID == p.ProducerID && st.ProducerEpoch == p.ProducerEpoch
	startMatches := p.StartMillis == 0 || p.StartMillis == st.StartTimestamp
	return coordinator.Description(*st).IsOngoing() && hasSameIdentity && startMatches
}

// lookUpTxn sets the row's result unless its transaction is open. onError is the result if the lookup fails.
func (b *endBatch) lookUpTxn(ctx context.Context, row *txnRow, onError endResult) {
	p := row.txn
	if b.isReportedOpen(ctx, p) {
		return
	}
	out, err := b.c.outcomeOf(ctx, p)
	switch {
	case err != nil:
		row.result, row.detail = onError, txnErrorText(err)
		return
	case out.Verdict == txnsession.Open:
		return
	case row.txn.Empty:
		row.result = b.wanted
	case out.Verdict == txnsession.Committed:
		row.result = resultCommitted
	case out.Verdict == txnsession.Aborted:
		row.result = resultAborted
	case out.Verdict == txnsession.Nothing:
		row.result = resultNotOpen
	default:
		row.result = resultUnknown
	}
	row.detail = txnEvidenceText(out.Evidence)
}

// end commits or aborts the rows' transactions. It gives every row a result, even if ctx is done.
func (b *endBatch) end(ctx context.Context, rows []*txnRow, step func()) {
	var prepared, observed []*txnRow
	for _, row := range rows {
		if isObserved(row.txn) {
			observed = append(observed, row)
		} else {
			prepared = append(prepared, row)
		}
	}
	b.endByCommitter(ctx, prepared, step)
	eachTxnRow(observed, step, func(row *txnRow) {
		// The check comes just before the request, since the writer may move on during a prompt.
		b.lookUpTxn(ctx, row, resultNotTried)
		switch {
		case row.result != resultPending:
		case b.wanted == resultAborted && row.txn.TransactionVersion < 2:
			b.abortByFencing(ctx, row)
		default:
			b.endByCommitter(ctx, []*txnRow{row}, func() {})
		}
	})
}

// endByCommitter ends the rows' transactions with a txnsession.Committer, and stores the results in the rows.
func (b *endBatch) endByCommitter(ctx context.Context, rows []*txnRow, step func()) {
	committer, err := txnsession.NewCommitter(b.c.nc, txnsession.OnProgress(func(int, int) { step() }))
	if err != nil {
		for _, row := range rows {
			row.result, row.detail = resultNotTried, txnErrorText(err)
		}
		return
	}
	var results txnsession.CommitResults
	if b.wanted == resultCommitted {
		txns := make([]txnsession.PreparedTxn, len(rows))
		for i, row := range rows {
			txns[i] = row.txn
		}
		results = committer.Commit(ctx, txns)
	} else {
		left := make([]txnsession.Leftover, len(rows))
		for i, row := range rows {
			left[i].PreparedTxn = row.txn
		}
		results = committer.AbortLeftovers(ctx, left)
	}
	for i, row := range rows {
		r := results[i]
		row.result = endResults[r.Status]
		switch ev := r.Outcome.Evidence; {
		case ev.Source == "describe", ev.Source == "marker":
			row.detail = txnEvidenceText(ev)
		case r.Err != nil:
			row.detail = txnErrorText(r.Err)
		}
	}
}

var endResults = map[txnsession.CommitStatus]endResult{
	txnsession.WasCommitted: resultCommitted, txnsession.WasAborted: resultAborted,
	txnsession.OutcomeUnknown: resultUnknown, txnsession.NotTried: resultNotTried,
}

// abortByFencing aborts an open transaction from before TV2 and bumps its epoch. EndTxn would leave
// the epoch as it is, so a running writer would not notice: it would add its next partition to a new
// transaction, and commit only that part of its work.
//
// The coordinator aborts an open transaction at the first InitProducerId, and responds with CONCURRENT_TRANSACTIONS.
// A retry is sent only while the ID has the same epoch: it would erase the outcome, or abort a successor.
func (b *endBatch) abortByFencing(ctx context.Context, row *txnRow) {
	p := row.txn
	mayHaveAborted := false
	for row.result == resultPending {
		res := b.sendFence(ctx, p)
		mayHaveAborted = mayHaveAborted || res.NoResponse || errors.Is(res.Err, kerr.ConcurrentTransactions)
		b.lookUpTxn(ctx, row, resultUnknown)
		if row.result != resultPending {
			break
		}
		if res.Err != nil && !res.Class.Retries() {
			row.result, row.detail = resultNotTried, txnErrorText(transport.DeniedID(res.Err, kmsg.ACLOperationWrite, p.TransactionalID))
			return
		}
		wait.Sleep(ctx, fenceBackoff)
		b.lookUpTxn(ctx, row, resultUnknown)
	}
	if mayHaveAborted && row.result != resultCommitted {
		if err := b.bumpEpoch(ctx, p); err != nil {
			row.result, row.detail = resultUnknown, "a running writer may commit the rest of its work: "+txnErrorText(err)
		}
	}
}

const fenceBackoff = 100 * time.Millisecond

var errCommittedMeanwhile = errors.New("it has committed a transaction before its epoch was bumped")

// bumpEpoch repeats InitProducerId until the ID no longer has the epoch of p, which has ended. Kafka
// bumps the epoch when it aborts, and Redpanda only at the next request that finds no transaction open.
//
// If the writer has opened another transaction by then, that one is aborted too. It may hold the rest of
// the aborted work, and the coordinator no longer shows whether the writer ended p itself.
func (b *endBatch) bumpEpoch(ctx context.Context, p txnsession.PreparedTxn) error {
	for attempt := 0; ; attempt++ {
		t, err := b.c.describeTxn(ctx, p.TransactionalID)
		switch {
		case err != nil:
			return err
		case t.ProducerID != p.ProducerID || t.ProducerEpoch != p.ProducerEpoch:
			return nil
		case t.state().IsCommit():
			return errCommittedMeanwhile
		}
		res := b.sendFence(ctx, p)
		switch {
		case res.Err == nil:
			return nil
		case !res.Class.Retries() && res.Class != transport.ClassFenced:
			return res.Err
		}
		wait.Linear(time.Millisecond, fenceBackoff).Sleep(ctx, attempt) // the writer is not fenced meanwhile
	}
}

// sendFence sends one InitProducerId with the identity of p.
func (b *endBatch) sendFence(ctx context.Context, p txnsession.PreparedTxn) transport.Result {
	return door.Of(b.c.nc).Lookup().Do(ctx, transport.Call{
		Target: transport.TxnCoordinator(p.TransactionalID),
		New: func() kmsg.Request {
			req := kmsg.NewPtrInitProducerIDRequest()
			req.TransactionalID = &p.TransactionalID
			req.ProducerID = p.ProducerID
			req.ProducerEpoch = p.ProducerEpoch
			req.TransactionTimeoutMillis = 1000 // unused, but it must not exceed the broker's limit
			return req
		},
		Code:      func(r kmsg.Response) (int16, string) { return r.(*kmsg.InitProducerIDResponse).ErrorCode, "" },
		WriteOnce: true,
		StopIf:    func(transport.Result) bool { return true },
	})
}
