package txnsession

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// On a TV2 cluster, the epoch identifies a transaction only if its writer uses TV2. An older client
// keeps its epoch from one transaction to the next, and gets the next epoch when it restarts. If it
// commits at epoch 3, restarts, and aborts at epoch 4, the coordinator reports what it would for a
// TV2 abort of the first transaction, and responds to EndTxn in the same way.
//
// This file handles transactions whose writer is not known, and may still be running. One that was
// found at the coordinator has a start time and no witness, so the session compares the start time just
// before it sends EndTxn. For one that is given by its identity alone, the session accepts an outcome
// only if the partitions prove it, as when DescribeProducers shows that a marker bumped the epoch.
// Always reporting Unknown instead would keep a committer from rerunning its work.
//
// Most proofs also require that no other partition contradicts them, so they fail while any partition of the cluster
// cannot be described. The exceptions are provesCommit and showsEmptyEpoch.

// producerSearchLimit bounds the search of an outcomeProof, so that a broker that is down does not block it.
const producerSearchLimit = 30 * time.Second

// searchLead is how long before a transaction's start hasOneTransaction looks for its records, which get
// their timestamps when the writer buffers them.
const searchLead = 10 * time.Second

// checkUnshared is checkBeforeEnd for a transaction of any client on a TV2 cluster.
func (s *Session) checkUnshared(ctx context.Context, t *transaction, commit bool) *reply {
	st, _, err := s.describeBeforeEnd(ctx, false) // a stale coordinator cannot end the transaction
	if err != nil && !coordinator.IsKafkaErr(err) {
		return &reply{err: err}
	}
	start := t.view().startMillis
	isEpochOpen := err == nil && st.IsOngoing() && t.ident == st.Identity()
	mayBeSame := start == 0 || start == st.StartTimestamp
	if isEpochOpen && mayBeSame {
		s.mu.Lock()
		defer s.mu.Unlock()
		t.seenStart = st.StartTimestamp
		return nil
	}
	found, err := s.inquire(ctx, t)
	mayHaveContinued := found.Verdict == Unknown && t.ident.LeadsTo(found.now) // the writer has the next epoch
	switch {
	case err != nil:
		return &reply{err: err}
	case found.Verdict == Committed && (!commit || found.mayBeLater):
		return &reply{result: resultNotNeeded, found: found}
	case found.followsCommit && commit: // an EndTxn could commit the first of the writer's lingering records
		return &reply{result: resultNotNeeded, found: found}
	case found.mayBeLater, mayHaveContinued: // a later transaction may end at any moment
		return &reply{result: resultNotNeeded, found: found, err: errors.New(found.Evidence.Text)}
	}
	return nil
}

// ruleOutLater returns reported, the outcome that the coordinator's state implies under TV2, unless that may be a later
// transaction than that of v. The verdict is then Unknown. It fails only if ctx or the client interrupts it.
func (o *outcomeProof) ruleOutLater(ctx context.Context, v view, reported Outcome) (_ Outcome, mayBeLater bool, _ error) {
	mayShareEpoch := v.isAnyClient() && v.tv2
	if !mayShareEpoch || reported.Verdict == Unknown || reported.Verdict == Nothing {
		return reported, false, nil
	}
	var doubt error
	switch {
	case v.startMillis != 0 && v.startMillis != o.startMillis:
		doubt = errors.New("that is a later transaction")
	case v.startMillis == 0 && reported.Verdict != Open:
		doubt = o.prove(ctx)
	}
	switch {
	case doubt == nil:
		return reported, false, nil
	case ctx.Err() != nil:
		return Outcome{}, false, fmt.Errorf("describing the partitions' producers: %w", context.Cause(ctx))
	case errors.Is(doubt, kgo.ErrClientClosed):
		return Outcome{}, false, doubt
	}
	reported.Verdict = Unknown
	reported.Evidence.Source = "none"
	reported.Evidence.Text += ", but " + doubt.Error()
	return reported, true, nil
}

var (
	errKeepsEpoch = errors.New("that may be a later transaction: the writer is a client from before transaction version 2, or has continued")
	errNoBump     = errors.New("that may be a later transaction of a client from before transaction version 2: " +
		"no partition shows otherwise, which needs the READ ACL on a topic of the transaction")
	errIncomplete = errors.New("that may be a later transaction of a client from before transaction version 2, " +
		"and not all partitions can be examined")
)

// outcomeProof looks in the partitions for proof that the transaction that the coordinator reports is the
// only one that writer has had.
type outcomeProof struct {
	tc     *transport.Client
	writer identity // the identity of the resumed transaction

	// What the coordinator reports:
	now         identity
	startMillis int64
	verdict     Verdict

	// The result of producerStates:
	isListed bool
	states   []transport.ProducerState
	listErr  error

	use epochUse // what prove has found
}

func (s *Session) newOutcomeProof(v view, st txnState, reported Verdict) *outcomeProof {
	return &outcomeProof{tc: s.tc, writer: v.ident, now: st.Identity(), startMillis: st.StartTimestamp, verdict: reported}
}

// producerStates returns the writer's state in each partition of the cluster. Only the first call sends requests.
func (o *outcomeProof) producerStates(ctx context.Context) ([]transport.ProducerState, error) {
	if !o.isListed {
		ctx, cancel := context.WithTimeout(ctx, producerSearchLimit)
		defer cancel()
		o.states, o.listErr = o.tc.ProducerStates(ctx, o.provesCommit, o.writer.ID, o.now.ID)
		o.isListed = true
	}
	return o.states, o.listErr
}

// epochUse is what the partitions show about a writer's epoch.
type epochUse uint8

const (
	epochUnclear epochUse = iota
	epochBumped           // by the end of its only transaction
	epochKept             // the writer may have had further transactions
)

// prove returns nil if the partitions show that the reported transaction is the only one of the writer's epoch.
// Otherwise it returns the reason for doubt.
func (o *outcomeProof) prove(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, producerSearchLimit)
	defer cancel()
	states, listErr := o.producerStates(ctx)
	use, readErr := o.useOfEpoch(ctx, states)
	o.use = use
	incomplete := cmp.Or(listErr, context.Cause(ctx))
	switch {
	case use == epochKept && o.now != o.writer:
		return errKeepsEpoch
	case o.provesCommit(states):
		return nil
	case incomplete != nil:
		return fmt.Errorf("%w: %w", errIncomplete, incomplete)
	case use == epochBumped:
		return nil
	case use == epochKept:
		// An older client has ended it. Flink, for one, has only one transaction per epoch anyway.
		if o.allHaveOneTransaction(ctx, states) {
			return nil
		}
		return errKeepsEpoch
	case readErr != nil:
		return fmt.Errorf("%w: %w", errNoBump, readErr)
	}
	return errNoBump
}

// provesCommit reports whether one of the partitions shows that the reported commit has bumped the writer's epoch.
// An older client's commit does not, so the other partitions are not needed.
//
// A marker in __consumer_offsets is not enough. That topic has no sequence numbers, so a commit of the next
// epoch leaves the same state there. Nor is a marker from before the reported transaction's start, which may be an abort.
func (o *outcomeProof) provesCommit(states []transport.ProducerState) bool {
	isCommitAtNextEpoch := o.verdict == Committed && o.now != o.writer
	return isCommitAtNextEpoch && slices.ContainsFunc(states, func(p transport.ProducerState) bool {
		isOpen := p.CurrentTxnStartOffset >= 0
		awaitsMarker := isStateOf(p, o.writer) && isOpen
		hasNextEpoch := p.ProducerID == o.writer.ID && p.ProducerEpoch == int32(o.writer.Epoch)+1
		hasOnlyMarker := p.LastSequence < 0 && !isOpen && p.Topic != coordinator.OffsetsTopic
		followsStart := p.LastTimestamp > o.startMillis
		return awaitsMarker || hasNextEpoch && hasOnlyMarker && followsStart
	})
}

// allHaveOneTransaction reports whether hasOneTransaction holds in each partition in which the writer's epoch has records.
func (o *outcomeProof) allHaveOneTransaction(ctx context.Context, states []transport.ProducerState) bool {
	for _, p := range states {
		wrote := isStateOf(p, o.writer) && (p.LastSequence >= 0 || p.CurrentTxnStartOffset >= 0)
		if wrote && !o.hasOneTransaction(ctx, p) {
			return false
		}
	}
	return true
}

// hasOneTransaction reports whether all the records of p's epoch belong to one transaction, which has the
// reported start time and verdict. Sequence numbers count an epoch's records, so that is the case if
// all of them come between that time and the producer's next marker.
func (o *outcomeProof) hasOneTransaction(ctx context.Context, p transport.ProducerState) bool {
	if p.Topic == coordinator.OffsetsTopic { // it has no sequence numbers
		return false
	}
	at := o.positionAt(ctx, p, max(o.startMillis-searchLead.Milliseconds(), 0))
	if at.Offset < 0 {
		return false
	}
	var records int32
	log := &producerLog{tc: o.tc, state: p, progressedAt: time.Now()}
	for r, err := range scan(ctx, log, at.Offset) {
		if err != nil {
			return false
		}
		if !isStateOf(p, identity{ID: r.ProducerID, Epoch: r.ProducerEpoch}) {
			continue
		}
		committed, isMarker := transport.TxnMarker(r)
		switch {
		case !isMarker:
			records++
		case records > 0:
			hasAllRecords := records == p.LastSequence+1
			hasSameVerdict := committed == (o.verdict == Committed)
			return hasAllRecords && hasSameVerdict
		}
	}
	return false
}

// useOfEpoch returns epochBumped if the partitions show that the coordinator got its identity, now, by ending a
// transaction, and that nothing was written with it since. A marker that bumps the epoch resets the
// producer's sequence number, whereas the marker of an older client leaves it.
func (o *outcomeProof) useOfEpoch(ctx context.Context, states []transport.ProducerState) (epochUse, error) {
	markerEpoch := int32(o.writer.Epoch)
	if o.now != o.writer {
		markerEpoch++ // even if now has a new producer ID
	}
	var bumped []transport.ProducerState
	for _, p := range states {
		hasRecords := p.LastSequence >= 0
		isOpen := p.CurrentTxnStartOffset >= 0
		switch {
		case isStateOf(p, o.now) && (hasRecords || isOpen):
			return epochKept, nil
		case p.ProducerID == o.writer.ID && p.ProducerEpoch == markerEpoch-1 && isOpen:
			bumped = append(bumped, p) // the marker is not written yet
		case isStateOf(p, o.writer) && hasRecords:
			return epochKept, nil
		case p.ProducerID == o.writer.ID && p.ProducerEpoch == markerEpoch:
			bumped = append(bumped, p)
		}
	}
	switch {
	case len(bumped) == 0:
		return epochUnclear, nil
	case o.verdict == Aborted && o.now != o.writer:
		return o.abortedFirstOfEpoch(ctx, bumped)
	}
	return epochBumped, nil
}

// abortedFirstOfEpoch returns epochBumped if the partitions show that the aborted transaction was the first of
// writer's epoch: only the first begins with sequence number 0.
//
// The marker alone proves nothing. An older client that has committed at epoch 3 leaves the same marker
// if its next transaction times out, or if it restarts, adds the partition and aborts before it writes.
func (o *outcomeProof) abortedFirstOfEpoch(ctx context.Context, partitions []transport.ProducerState) (epochUse, error) {
	use := epochUnclear
	for _, p := range partitions {
		at := transport.Position{Topic: p.Topic, Partition: p.Partition, Offset: p.CurrentTxnStartOffset}
		if at.Offset < 0 {
			at.Offset = o.lastAbortedStart(ctx, p)
		}
		if at.Offset < 0 {
			continue
		}
		batch, err := o.tc.BatchAt(ctx, p.Leader, at)
		switch {
		case err != nil:
			return epochUnclear, err
		case o.writer != identity{ID: batch.ProducerID, Epoch: batch.ProducerEpoch}: // the batch proves nothing
		case batch.FirstSequence > 0:
			return epochKept, nil
		default:
			use = epochBumped
		}
	}
	return use, nil
}

// lastAbortedStart returns the first offset of the transaction that the producer's last marker has
// aborted, or -1 if the leader does not report it.
func (o *outcomeProof) lastAbortedStart(ctx context.Context, p transport.ProducerState) int64 {
	marker := o.positionAt(ctx, p, p.LastTimestamp)
	if marker.Offset < 0 {
		return -1
	}
	fetched, err := o.tc.FetchCommitted(ctx, p.Leader, marker, false)
	if err != nil {
		return -1
	}
	start := int64(-1)
	for _, aborted := range fetched.AbortedTransactions {
		if aborted.ProducerID == p.ProducerID {
			start = max(start, aborted.FirstOffset)
		}
	}
	return start
}

// positionAt returns the first record of p's partition that is no older than millis. Its offset is -1 if the
// leader reports none.
func (o *outcomeProof) positionAt(ctx context.Context, p transport.ProducerState, millis int64) transport.Position {
	offset, _ := query.Offset(ctx, o.tc, p.Leader, p.Topic, p.Partition, millis, request.ReadUncommitted)
	return transport.Position{Topic: p.Topic, Partition: p.Partition, Offset: offset}
}

// isStateOf reports whether p has the producer ID and epoch of id.
func isStateOf(p transport.ProducerState, id identity) bool {
	return p.ProducerID == id.ID && p.ProducerEpoch == int32(id.Epoch)
}

// producerLog is the partition of a producer's state, at the leader that has reported it.
type producerLog struct {
	tc           *transport.Client
	state        transport.ProducerState
	progressedAt time.Time // when the scan began, or a fetch last advanced it
}

func (l *producerLog) fetch(ctx context.Context, offset int64) (kgo.FetchPartition, int64, error) {
	from := transport.Position{Topic: l.state.Topic, Partition: l.state.Partition, Offset: offset}
	return l.tc.Fetch(ctx, l.state.Leader, from, markerFetchWait)
}

func (l *producerLog) continues(_ context.Context, progressed, _ bool) bool {
	if progressed {
		l.progressedAt = time.Now()
	}
	return time.Since(l.progressedAt) < markerPatience
}
