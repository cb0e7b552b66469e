package calltest_test

import (
	"context"
	"fmt"
	"slices"

	"github.com/ktxn/ktxn/txnsession"
)

// ending is a way to end a prepared claim.
type ending struct {
	call               string
	commits            bool
	needsStoppedWriter bool
	end                endFunc
}

// endFunc ends a prepared transaction, and returns the verdict that the library reports.
type endFunc func(context.Context, *preparedClaim) (txnsession.Verdict, error)

// sessionCall is an endFunc that needs a session in StatePrepared.
type sessionCall func(context.Context, *txnsession.Session, txnsession.PreparedTxn) (txnsession.Verdict, error)

var writerEndings = []ending{
	{call: "the writer's Commit", commits: true, end: inWriter(callCommit)},
	{call: "the writer's Complete", commits: true, end: inWriter(callComplete)},
	{call: "the writer's Abort", end: inWriter(callAbort)},
	{call: "the writer's Complete with nothing stored", end: inWriter(callCompleteUnsaved)},
}

var committerEndings = []ending{
	{call: "Resume and Commit", commits: true, end: afterResume(callCommit)},
	{call: "ResumePrepared and Commit", commits: true, end: afterResumePrepared(callCommit)},
	{call: "ResumePrepared and Complete", commits: true, end: afterResumePrepared(callComplete)},
	{call: "Committer.Commit", commits: true, end: commitWithCommitter},
	{call: "Resume and Abort", end: afterResume(callAbort)},
	{call: "ResumePrepared and Abort", end: afterResumePrepared(callAbort)},
	{call: "Committer.AbortLeftovers", needsStoppedWriter: true, end: abortAsLeftover},
}

// timeoutEnding only looks up the verdict, once the coordinator has aborted a forgotten transaction.
var timeoutEnding = ending{call: "the timeout", end: afterResumePrepared(callOutcome)}

func (e ending) wantedVerdict() txnsession.Verdict {
	if e.commits {
		return txnsession.Committed
	}
	return txnsession.Aborted
}

func callCommit(ctx context.Context, s *txnsession.Session, _ txnsession.PreparedTxn) (txnsession.Verdict, error) {
	err := s.Commit(ctx)
	return verdictOfCommit(err), err
}

func callAbort(ctx context.Context, s *txnsession.Session, _ txnsession.PreparedTxn) (txnsession.Verdict, error) {
	if err := s.Abort(ctx); err != nil {
		return txnsession.Unknown, err
	}
	return txnsession.Aborted, nil
}

func callComplete(ctx context.Context, s *txnsession.Session, txn txnsession.PreparedTxn) (txnsession.Verdict, error) {
	return s.Complete(ctx, txn)
}

func callCompleteUnsaved(ctx context.Context, s *txnsession.Session, _ txnsession.PreparedTxn) (txnsession.Verdict, error) {
	return s.Complete(ctx, txnsession.PreparedTxn{})
}

func callOutcome(ctx context.Context, s *txnsession.Session, _ txnsession.PreparedTxn) (txnsession.Verdict, error) {
	outcome, err := s.Outcome(ctx)
	return outcome.Verdict, err
}

func inWriter(call sessionCall) endFunc {
	return func(ctx context.Context, c *preparedClaim) (txnsession.Verdict, error) {
		return call(ctx, c.session, c.txn)
	}
}

func afterResume(call sessionCall) endFunc {
	return func(ctx context.Context, c *preparedClaim) (txnsession.Verdict, error) {
		s, err := txnsession.Resume(c.g.committer.client, c.txn.TransactionalID, c.txn.ProducerID, c.txn.ProducerEpoch)
		if err != nil {
			return txnsession.Unknown, err
		}
		defer s.Close(ctx)
		return call(ctx, s, c.txn)
	}
}

// afterResumePrepared passes the transaction through its text form, as a store would.
func afterResumePrepared(call sessionCall) endFunc {
	return func(ctx context.Context, c *preparedClaim) (txnsession.Verdict, error) {
		stored, err := txnsession.ParsePreparedTxn(c.txn.String())
		if err != nil {
			return txnsession.Unknown, err
		}
		s, err := txnsession.ResumePrepared(c.g.committer.client, stored)
		if err != nil {
			return txnsession.Unknown, err
		}
		defer s.Close(ctx)
		return call(ctx, s, stored)
	}
}

func commitWithCommitter(ctx context.Context, c *preparedClaim) (txnsession.Verdict, error) {
	committer, err := txnsession.NewCommitter(c.g.committer.client)
	if err != nil {
		return txnsession.Unknown, err
	}
	result := committer.Commit(ctx, []txnsession.PreparedTxn{c.txn})[0]
	return verdictOfStatus(result.Status), result.Err
}

func abortAsLeftover(ctx context.Context, c *preparedClaim) (txnsession.Verdict, error) {
	committer, err := txnsession.NewCommitter(c.g.committer.client)
	if err != nil {
		return txnsession.Unknown, err
	}
	id := c.txn.TransactionalID
	leftovers, err := committer.Leftovers(ctx, id)
	if err != nil {
		return txnsession.Unknown, err
	}
	leftovers = slices.DeleteFunc(leftovers, func(l txnsession.Leftover) bool { return l.TransactionalID != id })
	if len(leftovers) != 1 {
		return txnsession.Unknown, fmt.Errorf("the leftovers of %q are %v", id, leftovers)
	}
	result := committer.AbortLeftovers(ctx, leftovers)[0]
	return verdictOfStatus(result.Status), result.Err
}
