package txnsession

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/netclient"
)

// Committer ends many prepared transactions concurrently (use case 4.1 of KIP-1310). It
// looks up coordinators in batches, spreads the requests over the netclient's
// connections, and sends one EndTxn for each transaction. Before transaction version 2 it
// first verifies, also in batches, that each is still open. It needs no producer, keeps
// no state, and is safe for concurrent use.
type Committer struct {
	nc  *netclient.Client
	tc  *transport.Client
	cfg committerConfig
}

type committerConfig struct {
	inFlight int                    // how many transactions are ended at a time; see MaxInFlight
	progress func(done, failed int) // called after each transaction; may be nil; see OnProgress
	session  []Opt                  // the options of the resumed sessions; see SessionOpts
}

// CommitterOpt is an option for [NewCommitter].
type CommitterOpt interface{ committerOpt() }

type committerOpt struct{ set func(*committerConfig) }

func (committerOpt) committerOpt() {}

// MaxInFlight sets how many transactions are ended at the same time. The
// default is 256. It also limits the memory that CommitSeq needs.
func MaxInFlight(n int) CommitterOpt {
	return committerOpt{func(c *committerConfig) { c.inFlight = n }}
}

// OnProgress sets a function that is called after each transaction. done is the number of
// transactions so far, and failed is how many of them did not end as requested: committed
// by Commit and CommitSeq, aborted by AbortLeftovers. Calls never overlap, and the
// committer waits for them: fn must be fast.
func OnProgress(fn func(done, failed int)) CommitterOpt {
	return committerOpt{func(c *committerConfig) { c.progress = fn }}
}

// SessionOpts sets options for the sessions that the committer resumes, such as
// [AllowResumeOldRules].
func SessionOpts(opts ...Opt) CommitterOpt {
	return committerOpt{func(c *committerConfig) { c.session = append(c.session, opts...) }}
}

// NewCommitter returns a committer that uses nc. It does no I/O, and the
// committer need not be closed.
func NewCommitter(nc *netclient.Client, opts ...CommitterOpt) (*Committer, error) {
	const op = "new committer"
	c := &Committer{nc: nc, cfg: committerConfig{inFlight: 256}}
	for _, o := range opts {
		co, ok := o.(committerOpt)
		if !ok {
			return nil, &Error{Op: op, Err: errNilOption, flags: isNeverSent}
		}
		co.set(&c.cfg)
	}
	var err error
	switch {
	case door.Of(nc) == nil:
		err = errNoClient
	case c.cfg.inFlight < 1:
		err = fmt.Errorf("MaxInFlight is %d; it must be at least 1", c.cfg.inFlight)
	default:
		_, err = newConfig(c.cfg.session)
	}
	if err != nil {
		return nil, &Error{Op: op, Err: err, flags: isNeverSent}
	}
	c.tc = door.Of(nc)
	return c, nil
}

// CommitStatus says what happened to one transaction.
type CommitStatus uint8

// The statuses.
const (
	// WasCommitted: committed, by this call or an earlier one. The coordinator returns
	// the same response in both cases. A transaction without records counts too; its
	// CommitResult.Outcome has the verdict Nothing.
	WasCommitted CommitStatus = iota + 1
	// WasAborted: the transaction is certainly not committed and never will
	// be.
	WasAborted
	// OutcomeUnknown: CommitResult.Err says why. If it is [ErrOutcomeLost],
	// trying again cannot help.
	OutcomeUnknown
	// NotTried: no request to end the transaction was sent.
	NotTried
)

// String returns the status's name, such as "committed".
func (s CommitStatus) String() string {
	names := [...]string{"invalid", "committed", "aborted", "unknown", "not tried"}
	if int(s) < len(names) {
		return names[s]
	}
	return "invalid"
}

// CommitResult is the result for one transaction.
type CommitResult struct {
	Txn     PreparedTxn
	Status  CommitStatus
	Outcome Outcome
	Err     error // nil if it ended as requested
}

// CommitResults are the results of Commit or AbortLeftovers, in the order of
// the transactions.
type CommitResults []CommitResult

// FirstErr returns the first error. It is nil if every transaction ended as requested:
// committed by Commit, aborted by AbortLeftovers.
func (rs CommitResults) FirstErr() error {
	for _, r := range rs {
		if r.Err != nil {
			return r.Err
		}
	}
	return nil
}

// Commit commits the transactions and returns their results in the same order. A
// transaction that is listed twice is committed once and reported twice. Once ctx is
// done, the remaining transactions are NotTried.
func (c *Committer) Commit(ctx context.Context, txns []PreparedTxn) CommitResults {
	received := time.Now()
	ids := make([]string, 0, len(txns))
	topics := make(map[string]bool) // the uncached topics of witnesses, which isPreparedOpen needs
	for _, p := range txns {
		if p.isEmpty() || p.TransactionalID == "" {
			continue
		}
		ids = append(ids, p.TransactionalID)
		checksWitness := p.TransactionVersion < 2 && p.Witness.Topic != ""
		if checksWitness && c.tc.CachedTopic(p.Witness.Topic) == nil {
			topics[p.Witness.Topic] = true
		}
	}
	c.lookUp(ctx, ids, slices.Collect(maps.Keys(topics))...)
	results := make(CommitResults, len(txns))
	first := make(map[PreparedTxn]int, len(txns)) // the index at which each transaction is first listed
	unique := func(yield func(int, PreparedTxn) bool) {
		for i, p := range txns {
			if _, dup := first[p]; dup {
				continue
			}
			first[p] = i
			if !yield(i, p) {
				return
			}
		}
	}
	count := c.counter(WasCommitted)
	surveyed := c.survey(ctx, txns, received)
	for r := range c.run(ctx, unique, true, surveyed) {
		count(r.Status)
		results[r.index] = r.CommitResult
	}
	for i, p := range txns {
		if first[p] != i {
			results[i] = results[first[p]]
			count(results[i].Status)
		}
	}
	return results
}

// lookUp finds all coordinators in a few batched requests. Failed lookups are retried per
// transaction, so one unauthorized ID does not delay the others.
//
// It loads topics meanwhile. Otherwise the first transaction would request a topic, and the
// others would wait out the pause before the next Metadata request.
func (c *Committer) lookUp(ctx context.Context, ids []string, topics ...string) {
	if len(ids) < 2 || ctx.Err() != nil {
		return
	}
	const bound = 5 * time.Second
	ctx, cancel := context.WithTimeout(ctx, bound)
	defer cancel()
	var loaded <-chan struct{}
	if len(topics) > 0 {
		loaded = c.tc.RefreshTopics(topics...)
	}
	_, _ = c.tc.Coordinators(ctx, ids)
	if loaded != nil {
		select {
		case <-loaded:
		case <-ctx.Done():
		}
	}
}

// CommitSeq commits the transactions of a sequence and yields each result when it
// is ready. One goroutine reads the sequence as results are taken, and at most
// MaxInFlight transactions are held at a time. Once ctx is done, the remaining
// transactions are NotTried.
//
// Breaking out of the loop cancels the transactions in flight and drops their
// results. The loop then waits until txns yields once more or returns, so a
// sequence that can block needs its own cancellation.
func (c *Committer) CommitSeq(ctx context.Context, txns iter.Seq[PreparedTxn]) iter.Seq[CommitResult] {
	indexed := func(yield func(int, PreparedTxn) bool) {
		i := 0
		for p := range txns {
			if !yield(i, p) {
				return
			}
			i++
		}
	}
	return func(yield func(CommitResult) bool) {
		count := c.counter(WasCommitted)
		for r := range c.run(ctx, indexed, true, nil) {
			count(r.Status)
			if !yield(r.CommitResult) {
				return
			}
		}
	}
}

// counter returns a function that reports one more result to OnProgress.
func (c *Committer) counter(requested CommitStatus) func(CommitStatus) {
	done, failed := 0, 0
	return func(got CommitStatus) {
		done++
		if got != requested {
			failed++
		}
		if c.cfg.progress != nil {
			c.cfg.progress(done, failed)
		}
	}
}

// indexedResult is a result, along with the position of its transaction in the caller's list or sequence.
type indexedResult struct {
	CommitResult
	index int
}

// run commits or aborts the transactions of a sequence. surveyed is the result of survey, or nil.
func (c *Committer) run(ctx context.Context, txns iter.Seq2[int, PreparedTxn], commit bool, surveyed []bool) iter.Seq[indexedResult] {
	return func(yield func(indexedResult) bool) {
		ctx, cancel := context.WithCancel(ctx)
		type job struct {
			index int
			txn   PreparedTxn
		}
		jobs := make(chan job)
		results := make(chan indexedResult)
		stopped := make(chan struct{})  // closed when the caller takes no more results
		finished := make(chan struct{}) // closed when the goroutine below and its workers have returned
		defer func() {
			close(stopped)
			cancel()
			<-finished
		}()

		go func() {
			defer close(finished)
			defer close(results)
			var workers sync.WaitGroup
			defer workers.Wait()
			defer close(jobs)
			started := 0
			for i, p := range txns {
				// Workers are started on demand.
				if started < c.cfg.inFlight {
					started++
					workers.Go(func() {
						for j := range jobs {
							isSurveyed := surveyed != nil && surveyed[j.index]
							r := indexedResult{c.endOne(ctx, j.txn, commit, isSurveyed), j.index}
							select {
							case results <- r:
							case <-stopped:
								return
							}
						}
					})
				}
				select {
				case jobs <- job{i, p}:
				case <-stopped:
					return
				}
			}
		}()

		for r := range results {
			if !yield(r) {
				return
			}
		}
	}
}

// endOne commits or aborts p in a resumed session of its own. surveyed is true if survey has found p open.
func (c *Committer) endOne(ctx context.Context, p PreparedTxn, commit, surveyed bool) CommitResult {
	r := CommitResult{Txn: p, Status: NotTried}
	if err := ctx.Err(); err != nil {
		op := "abort"
		if commit {
			op = "commit"
		}
		r.Err = &Error{Op: op, TransactionalID: p.TransactionalID, State: StatePrepared, Err: context.Cause(ctx), flags: isNeverSent}
		return r
	}
	s, err := ResumePrepared(c.nc, p, c.cfg.session...)
	if err != nil {
		r.Err = err
		return r
	}
	s.ofCommitter = true
	s.surveyed = surveyed
	defer func() {
		if s.State() != StateClosed || s.closeLane != nil { // else nothing is left to close
			_ = s.Close(context.WithoutCancel(ctx))
		}
	}()
	if commit {
		r.Err = s.Commit(ctx)
	} else {
		r.Err = s.Abort(ctx)
	}
	r.Outcome = s.recordedOutcome()
	switch v := r.Outcome.Verdict; {
	case v == Committed, v == Nothing && commit:
		r.Status = WasCommitted
	case v == Aborted, v == Nothing:
		r.Status = WasAborted
	case NeverSent(r.Err) && !IsOutcomeUnknown(r.Err):
		r.Status = NotTried
	default:
		r.Status = OutcomeUnknown
	}
	return r
}

// recordedOutcome returns the outcome of the last transaction, without I/O. Its verdict is Unknown until that
// transaction has ended.
func (s *Session) recordedOutcome() Outcome {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.txn == nil || s.txn.stage != stageEnded {
		return Outcome{Verdict: Unknown, Evidence: Evidence{Source: "none"}}
	}
	return Outcome{s.txn.verdict, s.txn.evidence}
}
