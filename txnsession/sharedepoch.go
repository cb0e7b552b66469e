package txnsession

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/coordinator"
	"github.com/ktxn/ktxn/internal/transport"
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

// producerSearchLimit bounds the search of proveOutcome, so that a broker that is down does not block it.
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
	start := s.viewOf(t).startMillis
	if err == nil && st.State == "Ongoing" && t.ident == st.Identity() && (start == 0 || start == st.StartTimestamp) {
		s.mu.Lock()
		defer s.mu.Unlock()
		t.seenStart = st.StartTimestamp
		return nil
	}
	found, err := s.inquire(ctx, t)
	switch {
	case err != nil:
		return &reply{err: err}
	case found.Verdict == Committed && (!commit || found.mayBeLater):
		return &reply{result: resultNotNeeded, found: found}
	case found.mayBeLater, found.Verdict == Unknown && t.ident.LeadsTo(found.now): // a later one may end at any moment
		return &reply{result: resultNotNeeded, found: found, err: errors.New(found.Evidence.Text)}
	}
	return nil
}

// ruleOutLater returns reported, the outcome that st implies under TV2, unless st may describe a later
// transaction than that of v. It fails only if ctx or the client interrupts it.
func (s *Session) ruleOutLater(ctx context.Context, v view, st txnState, reported Outcome) (_ Outcome, mayBeLater bool, _ error) {
	if !v.anyClient || !v.tv2 || reported.Verdict == Unknown || reported.Verdict == Nothing {
		return reported, false, nil
	}
	var doubt error
	switch {
	case v.startMillis != 0 && v.startMillis != st.StartTimestamp:
		doubt = errors.New("that is a later transaction")
	case v.startMillis == 0 && reported.Verdict != Open:
		doubt = s.proveOutcome(ctx, v.ident, st, reported.Verdict)
	}
	switch {
	case doubt == nil:
		return reported, false, nil
	case ctx.Err() != nil:
		return Outcome{}, false, fmt.Errorf("describing the partitions' producers: %w", context.Cause(ctx))
	case errors.Is(doubt, kgo.ErrClientClosed):
		return Outcome{}, false, doubt
	}
	reported.Verdict, reported.Evidence.Source = Unknown, "none"
	reported.Evidence.Text += ", but " + doubt.Error()
	return reported, true, nil
}

var (
	errKeepsEpoch = errors.New("that may be a later transaction: the writer is a client from before transaction version 2, or has continued")
	errNoBump     = errors.New("that may be a later transaction of a client from before transaction version 2: " +
		"no partition shows otherwise, which needs the READ ACL on a topic of the transaction")
)

// proveOutcome returns nil if the partitions show that st describes the only transaction that writer has had.
func (s *Session) proveOutcome(ctx context.Context, writer identity, st txnState, verdict Verdict) error {
	ctx, cancel := context.WithTimeout(ctx, producerSearchLimit)
	defer cancel()
	now := st.Identity()
	states, err := s.tc.ProducerStates(ctx, writer.ID, now.ID)
	doubt := s.endedByBump(ctx, states, writer, now, verdict)
	switch {
	case ctx.Err() != nil, err != nil && errors.Is(doubt, errNoBump):
		return fmt.Errorf("%w: %w", errNoBump, cmp.Or(err, context.Cause(ctx)))
	case err != nil, now != writer, !errors.Is(doubt, errKeepsEpoch):
		return doubt
	}
	// An older client has ended it. Flink, for one, has only one transaction per epoch anyway.
	for _, p := range states {
		wrote := isStateOf(p, writer) && (p.LastSequence >= 0 || p.CurrentTxnStartOffset >= 0)
		if wrote && !s.hasOneTransaction(ctx, p, st.StartTimestamp, verdict) {
			return doubt
		}
	}
	return nil
}

// hasOneTransaction reports whether all the records of p's epoch belong to one transaction, which has the
// given start time and verdict. Sequence numbers count an epoch's records, so that is the case if
// all of them come between that time and the producer's next marker.
func (s *Session) hasOneTransaction(ctx context.Context, p transport.ProducerState, startMillis int64, verdict Verdict) bool {
	if p.Topic == coordinator.OffsetsTopic { // it has no sequence numbers
		return false
	}
	at := s.positionAt(ctx, p, max(startMillis-searchLead.Milliseconds(), 0))
	for records, progressed := int32(0), time.Now(); at.Offset >= 0 && time.Since(progressed) < markerPatience; {
		fetched, next, err := s.tc.Fetch(ctx, p.Leader, at, markerFetchWait)
		if err != nil {
			return false
		}
		for _, r := range fetched.Records {
			switch committed, isMarker := transport.TxnMarker(r); {
			case !isStateOf(p, identity{ID: r.ProducerID, Epoch: r.ProducerEpoch}):
			case !isMarker:
				records++
			case records > 0:
				return records == p.LastSequence+1 && committed == (verdict == Committed)
			}
		}
		if next > at.Offset {
			at.Offset, progressed = next, time.Now()
		}
	}
	return false
}

// endedByBump returns nil if the partitions show that the coordinator got its identity, now, by ending a
// transaction, and that nothing was written with it since. A marker that bumps the epoch resets the
// producer's sequence number, whereas the marker of an older client leaves it.
func (s *Session) endedByBump(ctx context.Context, states []transport.ProducerState, writer, now identity, verdict Verdict) error {
	markerEpoch := int32(writer.Epoch)
	if now != writer {
		markerEpoch++ // even if now has a new producer ID
	}
	var bumped []transport.ProducerState
	for _, p := range states {
		hasRecords, isOpen := p.LastSequence >= 0, p.CurrentTxnStartOffset >= 0
		switch {
		case isStateOf(p, now) && (hasRecords || isOpen):
			return errKeepsEpoch
		case p.ProducerID == writer.ID && p.ProducerEpoch == markerEpoch-1 && isOpen:
			bumped = append(bumped, p) // the marker is not written yet
		case isStateOf(p, writer) && hasRecords:
			return errKeepsEpoch
		case p.ProducerID == writer.ID && p.ProducerEpoch == markerEpoch:
			bumped = append(bumped, p)
		}
	}
	switch {
	case len(bumped) == 0:
		return errNoBump
	case verdict == Aborted && now != writer:
		return s.abortedFirstOfEpoch(ctx, bumped, writer)
	}
	return nil
}

// abortedFirstOfEpoch returns nil if the partitions show that the aborted transaction was the first of
// writer's epoch: only the first begins with sequence number 0.
//
// The marker alone proves nothing. An older client that has committed at epoch 3 leaves the same marker
// if its next transaction times out, or if it restarts, adds the partition and aborts before it writes.
func (s *Session) abortedFirstOfEpoch(ctx context.Context, partitions []transport.ProducerState, writer identity) error {
	doubt := errNoBump
	for _, p := range partitions {
		at := transport.Position{Topic: p.Topic, Partition: p.Partition, Offset: p.CurrentTxnStartOffset}
		if at.Offset < 0 {
			at.Offset = s.lastAbortedStart(ctx, p)
		}
		if at.Offset < 0 {
			continue
		}
		switch batch, err := s.tc.BatchAt(ctx, p.Leader, at); {
		case err != nil:
			return fmt.Errorf("%w: %w", errNoBump, err)
		case writer != identity{ID: batch.ProducerID, Epoch: batch.ProducerEpoch}:
		case batch.FirstSequence > 0:
			return errKeepsEpoch
		default:
			doubt = nil
		}
	}
	return doubt
}

// lastAbortedStart returns the first offset of the transaction that the producer's last marker has
// aborted, or -1 if the leader does not report it.
func (s *Session) lastAbortedStart(ctx context.Context, p transport.ProducerState) int64 {
	marker := s.positionAt(ctx, p, p.LastTimestamp)
	if marker.Offset < 0 {
		return -1
	}
	fetched, err := s.tc.FetchCommitted(ctx, p.Leader, marker, false)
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
func (s *Session) positionAt(ctx context.Context, p transport.ProducerState, millis int64) transport.Position {
	at := transport.Position{Topic: p.Topic, Partition: p.Partition, Offset: -1}
	res := s.tc.Lookup().Do(ctx, transport.ListOffsets(p.Leader, p.Topic, millis, p.Partition))
	if res.Err != nil {
		return at
	}
	for _, rt := range res.Resp.(*kmsg.ListOffsetsResponse).Topics {
		for _, rp := range rt.Partitions {
			at.Offset = rp.Offset
		}
	}
	return at
}

func isStateOf(p transport.ProducerState, id identity) bool {
	return p.ProducerID == id.ID && p.ProducerEpoch == int32(id.Epoch)
}
