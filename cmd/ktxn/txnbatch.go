package main

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/transport"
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

// endJob is one transaction, however many rows name it.
type endJob struct {
	txn    txnsession.PreparedTxn
	onlyID bool // until the ID's open transaction is found
	result endResult
	detail string
}

// endBatch commits or aborts transactions.
type endBatch struct {
	c      *cluster
	wanted endResult // resultCommitted or resultAborted
	jobs   []*endJob
	byRow  map[txnRow]*endJob // without the line
}

func newEndBatch(c *cluster, rows []txnRow, wanted endResult) *endBatch {
	b := &endBatch{c: c, wanted: wanted, byRow: make(map[txnRow]*endJob, len(rows))}
	for _, row := range rows {
		if row.line = 0; b.byRow[row] == nil {
			b.byRow[row] = &endJob{txn: row.txn, onlyID: row.onlyID}
			b.jobs = append(b.jobs, b.byRow[row])
		}
	}
	return b
}

func (b *endBatch) jobOf(row txnRow) *endJob {
	row.line = 0
	return b.byRow[row]
}

func (b *endBatch) pending() []*endJob {
	return slices.DeleteFunc(slices.Clone(b.jobs), func(j *endJob) bool { return j.result != resultPending })
}

func eachEndJob(jobs []*endJob, step func(), do func(*endJob)) {
	var workers errgroup.Group
	workers.SetLimit(128)
	for _, job := range jobs {
		workers.Go(func() error {
			do(job)
			step()
			return nil
		})
	}
	_ = workers.Wait() // they return no error
}

// lookUp leaves only the open transactions pending. It changes nothing in the cluster.
func (b *endBatch) lookUp(ctx context.Context, step func()) {
	eachEndJob(b.pending(), step, func(job *endJob) {
		if !job.onlyID {
			b.lookUpTxn(ctx, job, resultNotTried)
			return
		}
		switch t, err := b.c.describeTxn(ctx, job.txn.TransactionalID); {
		case errors.Is(err, kerr.TransactionalIDNotFound):
			job.result, job.detail = resultNotFound, unknownIDText
		case err != nil:
			job.result, job.detail = resultNotTried, txnErrorText(err)
		case t.State == stateOngoing:
			job.txn, job.onlyID = t.Prepared, false
		default:
			job.result, job.detail = resultNotOpen, t.stateText()
		}
	})
}

// lookUpTxn sets the job's result unless its transaction is open. onError is the result if the lookup fails.
func (b *endBatch) lookUpTxn(ctx context.Context, job *endJob, onError endResult) {
	// Open ones are found in batches. The coordinator is not confirmed, because a stale one cannot end them.
	p := job.txn
	if st, _ := door.Of(b.c.nc).DescribeBatched(ctx, p.TransactionalID); st != nil && st.State == stateOngoing && !p.Empty &&
		st.ProducerID == p.ProducerID && st.ProducerEpoch == p.ProducerEpoch && (p.StartMillis == 0 || p.StartMillis == st.StartTimestamp) {
		return
	}
	out, err := b.c.outcomeOf(ctx, p)
	switch {
	case err != nil:
		job.result, job.detail = onError, txnErrorText(err)
		return
	case out.Verdict == txnsession.Open:
		return
	case job.txn.Empty:
		job.result = b.wanted
	case out.Verdict == txnsession.Committed:
		job.result = resultCommitted
	case out.Verdict == txnsession.Aborted:
		job.result = resultAborted
	case out.Verdict == txnsession.Nothing:
		job.result = resultNotOpen
	default:
		job.result = resultUnknown
	}
	job.detail = txnEvidenceText(out.Evidence)
}

// end gives every pending job a result, even if ctx is done.
func (b *endBatch) end(ctx context.Context, step func()) {
	var prepared, observed []*endJob
	for _, job := range b.pending() {
		if isObserved(job.txn) {
			observed = append(observed, job)
		} else {
			prepared = append(prepared, job)
		}
	}
	b.endByCommitter(ctx, prepared, step)
	eachEndJob(observed, step, func(job *endJob) {
		// The check comes just before the request, since the writer may move on during a prompt.
		switch b.lookUpTxn(ctx, job, resultNotTried); {
		case job.result != resultPending:
		case b.wanted == resultAborted && job.txn.TransactionVersion < 2:
			b.abortByFencing(ctx, job)
		default:
			b.endByCommitter(ctx, []*endJob{job}, func() {})
		}
	})
}

func (b *endBatch) endByCommitter(ctx context.Context, jobs []*endJob, step func()) {
	committer, err := txnsession.NewCommitter(b.c.nc, txnsession.OnProgress(func(int, int) { step() }))
	if err != nil {
		for _, job := range jobs {
			job.result, job.detail = resultNotTried, txnErrorText(err)
		}
		return
	}
	var results txnsession.CommitResults
	if b.wanted == resultCommitted {
		txns := make([]txnsession.PreparedTxn, len(jobs))
		for i, job := range jobs {
			txns[i] = job.txn
		}
		results = committer.Commit(ctx, txns)
	} else {
		left := make([]txnsession.Leftover, len(jobs))
		for i, job := range jobs {
			left[i].PreparedTxn = job.txn
		}
		results = committer.AbortLeftovers(ctx, left)
	}
	for i, job := range jobs {
		r := results[i]
		job.result = endResults[r.Status]
		switch ev := r.Outcome.Evidence; {
		case ev.Source == "describe", ev.Source == "marker":
			job.detail = txnEvidenceText(ev)
		case r.Err != nil:
			job.detail = txnErrorText(r.Err)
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
func (b *endBatch) abortByFencing(ctx context.Context, job *endJob) {
	p, mayHaveAborted := job.txn, false
	for job.result == resultPending {
		res := b.sendFence(ctx, p)
		mayHaveAborted = mayHaveAborted || res.NoResponse || errors.Is(res.Err, kerr.ConcurrentTransactions)
		if b.lookUpTxn(ctx, job, resultUnknown); job.result != resultPending {
			break
		}
		if res.Err != nil && !res.Class.Retries() {
			job.result, job.detail = resultNotTried, txnErrorText(transport.DeniedID(res.Err, kmsg.ACLOperationWrite, p.TransactionalID))
			return
		}
		wait.Sleep(ctx, fenceBackoff)
		b.lookUpTxn(ctx, job, resultUnknown)
	}
	if mayHaveAborted && job.result != resultCommitted {
		if err := b.bumpEpoch(ctx, p); err != nil {
			job.result, job.detail = resultUnknown, "a running writer may commit the rest of its work: "+txnErrorText(err)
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
		case strings.HasSuffix(t.State, "Commit"):
			return errCommittedMeanwhile
		}
		switch res := b.sendFence(ctx, p); {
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
			req.TransactionalID, req.ProducerID, req.ProducerEpoch = &p.TransactionalID, p.ProducerID, p.ProducerEpoch
			req.TransactionTimeoutMillis = 1000 // unused, but it must not exceed the broker's limit
			return req
		},
		Code:      func(r kmsg.Response) (int16, string) { return r.(*kmsg.InitProducerIDResponse).ErrorCode, "" },
		WriteOnce: true,
		StopIf:    func(transport.Result) bool { return true },
	})
}
