package shareconsumer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/claimlog"
	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/internal/shareack"
	"github.com/ktxn/ktxn/internal/writer"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

var (
	// ErrDuplicate is the cause if a Commit was not sent because another
	// transaction with some of the records is committed. Call Abort: the next
	// Poll returns the others. It needs a [ClaimLog].
	ErrDuplicate = errors.New("a transaction with the same records is committed")
	// ErrClaimLogLost is the cause if the topic of a [ClaimLog] was deleted or
	// made again, or has lost records. Nobody knows any more which records were
	// processed since the group last acknowledged some. Stop all members, and
	// make the topic anew; some records may then be processed again.
	ErrClaimLogLost = claimlog.ErrLost
	// ErrClaimLogConfig is the cause if a [ClaimLog] would not keep records
	// from being processed twice, or would skip some. The text says what to
	// change.
	ErrClaimLogConfig = claimlog.ErrConfig
)

// errOutdated is the cause if a transaction was not committed because of a BumpGeneration.
var errOutdated = errors.New("BumpGeneration was called since the records were delivered; Abort, and process them again")

// ClaimLog makes [Consumer.AcknowledgeTransactionally] work on released brokers:
// Kafka 4.2 and later with transaction.version 2. Make the topic with
// [CreateClaimLog]. A transaction then writes to it which records it has
// processed, and is committed only if no other one has committed them.
// Acknowledgements follow after the commit. If one is lost, the record is
// delivered again, recognised, and skipped ([Batch].Skipped).
//
// All members of a group must have the same claim log, also once the brokers can
// do without. Commit fails with [ErrDuplicate] if another member has processed a
// record first. It waits for a transaction that has claimed the same records
// before, until that ends. A session without a TransactionTimeout gets one as
// long as the lock of a record, from its second transaction on, since others wait
// that long for the records of a member that has died.
//
// The first Poll reads the log and fails with [ErrClaimLogConfig] if something is
// not as it must be.
func ClaimLog(topic string) Opt {
	return opt{func(c *config) { c.claimLog, c.claims = topic, true }}
}

// CreateClaimLog makes the topic for a [ClaimLog]: with one partition, without
// retention, and with as many replicas as the transaction log has. configs
// override settings of the topic. If the topic exists, it is only checked, so
// that every process may call CreateClaimLog when it starts. It needs CREATE on
// the topic.
func CreateClaimLog(ctx context.Context, nc *netclient.Client, topic string, configs map[string]string) error {
	const op = "create claim log"
	if nc == nil || link.Transport(nc) == nil {
		return &Error{Op: op, Err: errNoClient}
	}
	if err := claimlog.Create(ctx, link.Transport(nc), topic, configs); err != nil {
		return &Error{Op: op, Err: err}
	}
	return nil
}

// BumpGeneration has a share group process records again that its [ClaimLog] has as
// done. Call it after you have set the group's offsets back on purpose, or have
// deleted the group. Without it these records are skipped: Poll fails if it can
// tell, and otherwise logs a warning. Stop the members before, and call it only if
// the reset has succeeded, or what is committed and not yet acknowledged is
// processed twice. It returns the new generation.
func BumpGeneration(ctx context.Context, nc *netclient.Client, claimTopic, group string) (generation int64, err error) {
	const op = "bump generation"
	if nc == nil || link.Transport(nc) == nil {
		return 0, &Error{Op: op, Group: group, Err: errNoClient}
	}
	if group == "" {
		return 0, &Error{Op: op, Err: errNoGroup}
	}
	generation, err = claimlog.BumpGeneration(ctx, link.Transport(nc), claimTopic, group)
	if err != nil {
		return 0, &Error{Op: op, Group: group, Err: err}
	}
	return generation, nil
}

// claims is what a consumer with a claim log has more than others. The consumer's mu guards its
// fields, but for log.
type claims struct {
	c   *Consumer
	log *claimlog.Log

	check     *claimCheck     // runs, or has an error that no call has returned yet
	opened    bool            // the log was read
	checked   map[string]bool // topics of which it is known that the group has not gone back in them
	written   map[*txnsession.Session][]*writtenClaim
	committed bool // the consumer has had a transaction

	doubtful []*lockedRecord // may be done already: see doubt
	deciding bool            // decide runs
	arrived  bool            // some of doubtful are newer than what was read of the log
	skipped  []Range         // for the next Poll
	warnedAt time.Time       // see warnOfFirstDelivery
}

// writtenClaim is a claim that was produced.
type writtenClaim struct {
	claim      *claimlog.Claim
	producerID int64
	offset     int64
}

func newClaims(c *Consumer) *claims {
	return &claims{
		c: c, log: claimlog.New(c.tc, c.cfg.claimLog, c.group),
		checked: make(map[string]bool), written: make(map[*txnsession.Session][]*writtenClaim),
	}
}

// close notes in the log how far the group has come.
func (cl *claims) close(ctx context.Context) {
	c := cl.c
	c.mu.Lock()
	committed := cl.committed
	c.mu.Unlock()
	if err := cl.log.Close(ctx, committed); err != nil {
		c.log.Log(kgo.LogLevelInfo, "unable to note in the claim log how far the group has come; if its offsets are reset now, that may not be noticed", "group", c.group, "topic", cl.log.Topic(), "err", err)
	}
}

// participants returns what takes part in a transaction of s: first who writes the claim, and last
// who judges it.
func (cl *claims) participants(s *txnsession.Session) (txnsession.Participant, *shareack.Claims) {
	cl.c.mu.Lock()
	lock := cl.c.lockDuration
	cl.c.mu.Unlock()
	st := stager{cl.c, s}
	return claimJudge{st}, &shareack.Claims{Writer: claimWriter{st}, Lock: lock, Rejected: ErrClaimLogConfig}
}

// deliveredOnce returns an error if a transaction would have two copies of a record: one whose lock
// the consumer has lost, and one that was delivered again. The claim has a record only once, but its
// output would be there twice. c.mu is held.
func (cl *claims) deliveredOnce(staged []*lockedRecord, acks []lockedAck) error {
	now := cl.c.now()
	if !slices.ContainsFunc(staged, func(r *lockedRecord) bool { return r.isGone(now) }) &&
		!slices.ContainsFunc(acks, func(a lockedAck) bool { return a.rec.isGone(now) }) {
		return nil
	}
	recs := slices.Clone(staged)
	for _, a := range acks {
		recs = append(recs, a.rec)
	}
	type place struct {
		partitionKey

		offset int64
	}
	copies := make(map[place]*lockedRecord, len(recs))
	for _, r := range recs {
		at := place{r.from.partition.key, r.offset}
		if other := copies[at]; other != nil && other != r {
			return fmt.Errorf("%w: offset %d of partition %d of topic %q was delivered twice, and the transaction would have both", ErrDuplicate, r.offset, at.partition, r.from.partition.topic)
		}
		copies[at] = r
	}
	return nil
}

// claimWriter writes what a transaction claims, when it is known which records are part of it.
type claimWriter struct{ stager }

// Flush writes one claim. A Commit that was interrupted calls it again, and applications may have
// acknowledged more since.
func (w claimWriter) Flush(ctx context.Context) error {
	c, cl := w.c, w.c.claims
	c.mu.Lock()
	records := claimNew(c.staged[w.s])
	if len(records) == 0 {
		c.mu.Unlock()
		return nil
	}
	written := &writtenClaim{claim: cl.log.Claim(records), offset: -1}
	cl.written[w.s] = append(cl.written[w.s], written)
	c.mu.Unlock()

	out, err := writer.For(w.s, nil)
	if err != nil {
		return err
	}
	src := out.Source(writer.SourceOptions{Partitioner: kgo.ManualPartitioner(), Topic: cl.log.Topic(), NeverWaits: true, Explain: cl.log.ExplainWrite})
	// A Commit whose context ends may be repeated, but a record whose context ends fails the
	// transaction.
	src.Produce(context.WithoutCancel(ctx), &kgo.Record{Value: claimlog.Record{Claim: written.claim}.Encode()}, func(r *kgo.Record, err error) {
		if err != nil { // the transaction has failed
			cl.tellPollIfLost(err)
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		written.producerID, written.offset = r.ProducerID, r.Offset
	}, true)
	return nil
}

// claimNew notes records as claimed, and returns the offsets of those that were not. c.mu is held.
func claimNew(recs []*lockedRecord) map[claimlog.Partition]claimlog.Ranges {
	offsets := make(map[claimlog.Partition]claimlog.Ranges)
	for len(recs) > 0 {
		first, n := recs[0], 0
		for ; n < len(recs) && !recs[n].claimed && recs[n].from == first.from && recs[n].offset == first.offset+int64(n); n++ {
			recs[n].claimed = true
		}
		if n > 0 {
			p := first.from.partition.logKey()
			ranges := offsets[p]
			ranges.Add(claimlog.Range{First: first.offset, Last: recs[n-1].offset})
			offsets[p] = ranges
		}
		recs = recs[max(n, 1):]
	}
	return offsets
}

// tellPollIfLost has the next Poll report a lost log too. The error of the Commit is abortable, and
// would have a loop process the same records again and again.
func (cl *claims) tellPollIfLost(err error) {
	if errors.Is(err, ErrClaimLogLost) {
		cl.c.mu.Lock()
		defer cl.c.mu.Unlock()
		cl.c.pollErr = err
	}
}

// Settle leaves everything to the claimJudge.
func (claimWriter) Settle(txnsession.Verdict) {}

// claimJudge has the last look at a transaction with claims.
type claimJudge struct{ stager }

// Flush waits until nothing speaks against the commit. The claims are written by now.
func (j claimJudge) Flush(ctx context.Context) error {
	c, cl := j.c, j.c.claims
	c.mu.Lock()
	written := cl.written[j.s]
	c.mu.Unlock()
	began := time.Now()
	for _, w := range written {
		verdict, err := cl.log.Validate(ctx, w.claim, w.producerID, w.offset)
		switch {
		case err != nil:
			cl.tellPollIfLost(err)
			return err
		case verdict.Outdated:
			return errOutdated
		}
		for p, done := range verdict.Done {
			return fmt.Errorf("%w: offset %d of partition %d, and maybe more", ErrDuplicate, done[0].First, p.Index)
		}
	}
	if c.log.Level() >= kgo.LogLevelDebug {
		c.log.Log(kgo.LogLevelDebug, "claim judged", "group", c.group, "wait", time.Since(began))
	}
	return nil
}

// Settle acknowledges the records, or finds out which of them Poll has to return again.
func (j claimJudge) Settle(v txnsession.Verdict) {
	c, cl := j.c, j.c.claims
	copies := j.copiesToReturn(v != txnsession.Committed)
	c.mu.Lock()
	defer c.unlockAndNotify()
	recs := c.takeStaged(j.s)
	defer delete(cl.written, j.s)
	if v == txnsession.Committed {
		for _, w := range cl.written[j.s] {
			cl.log.Committed(w.producerID, w.offset)
		}
		cl.committed = true
		cl.acknowledge(recs)
	} else {
		cl.giveBack(recs, copies)
		if v == txnsession.Unknown {
			cl.arrived = true // only the log can tell
		} else {
			cl.sort()
		}
		cl.startDeciding()
	}
	c.goOn()
}
