package txnsession

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

var (
	errNoWitness         = errors.New("cannot search for the marker: no record of the transaction is known")
	errWitnessGone       = errors.New("the transaction's witness record was deleted: a later marker may belong to another transaction")
	errLaterMarker       = errors.New("the partition's next marker belongs to a later epoch: Kafka has lost the transaction's own")
	errMarkerAfterOutage = errors.New("the partition may have had no leader before its next marker, which may belong to a later transaction with the same epoch")
	errNoMarker          = errors.New("the partition has no marker of the transaction")

	errWitnessTopicGone error = &messageError{"the topic was deleted and recreated", []error{errWitnessGone, kerr.InconsistentTopicID}}
)

const (
	// markerFetchWait is how long one fetch waits at the end of a partition.
	markerFetchWait = 100 * time.Millisecond
	// markerPatience is how long a search waits for a marker that is not written yet, or for a missing topic.
	markerPatience = time.Second
)

// marker is what a transaction's commit or abort marker shows. The zero value means that none was found.
type marker struct {
	Outcome
	age time.Duration // from the witness's timestamp to the marker's
}

// timeoutDelay is how late a coordinator may notice a timeout. Kafka looks every 10 s by default.
const timeoutDelay = 15 * time.Second

// isTimeout reports whether m is an abort that was written just when the timeout in st had passed. An abort at any other
// age proves nothing, since the writer may have given its record an old timestamp.
func (m marker) isTimeout(st txnState) bool {
	timeout := time.Duration(st.TimeoutMillis) * time.Millisecond
	earliest := timeout - time.Duration(coordinator.MaxTag(st.TimeoutMillis))*time.Millisecond // the tag may have been another
	isInTime := earliest <= m.age && m.age <= timeout+timeoutDelay
	followsTakeover := st.IsEmpty() && st.TimeoutMillis%2 == 0 // a renewal's tag is odd
	return m.Verdict == Aborted && isInTime && !followsTakeover
}

// findMarker returns the outcome that the marker of t shows.
func (s *Session) findMarker(ctx context.Context, t *transaction) (Outcome, error) {
	m, err := s.searchMarker(ctx, t)
	return m.Outcome, err
}

// searchMarker looks for the first marker of the transaction's producer ID after
// its witness. Ending a transaction bumps the epoch at most once, so a marker with a higher
// one, or after a later epoch's record, belongs to another transaction. The exception is a
// transaction that another owner has kept prepared. Its marker is recognized if the partition has had a
// leader ever since the witness, because no earlier marker can then have been lost. Before TV2, that
// condition applies to every marker, since the next transaction may have the same epoch. An abort marker of
// Kafka 4.0.0 may skip an epoch, and is recognized because that release loses no markers.
func (s *Session) searchMarker(ctx context.Context, t *transaction) (marker, error) {
	s.mu.Lock()
	w := t.witnessLocked()
	id, epoch := t.ident.ID, t.ident.Epoch
	if t.stored.TransactionalID != "" {
		id, epoch = t.stored.ProducerID, t.stored.ProducerEpoch
	}
	// The epochs of the records and of t differ if a new owner has kept the transaction prepared.
	highest := int(max(epoch, t.ident.Epoch)) + 1 // the latest epoch that its marker normally has
	commitBumps := t.version < 0 || t.tv2() || epoch != t.ident.Epoch
	s.mu.Unlock()
	if w.Topic == "" {
		return marker{}, errNoWitness
	}
	log := &witnessLog{tc: s.tc, id: s.id, witness: w, began: time.Now()}
	var witness *kgo.Record // nil until the scan has read it
	for r, err := range scan(ctx, log, w.Offset) {
		if err != nil {
			return marker{}, err
		}
		isOfTxn := !r.Attrs.IsControl() && r.ProducerID == id && r.ProducerEpoch == epoch
		if r.Offset == w.Offset && isOfTxn {
			witness = r
		}
		mayFollowLoss := func() bool {
			return coordinator.MayHaveLostLeader(witness.LeaderEpoch, r.LeaderEpoch) && s.tc.MayLoseMarkers(ctx, "")
		}
		committed, isMarker := transport.TxnMarker(r)
		isBumpedCommit := committed && r.ProducerEpoch > epoch
		mayBeOwnRecord := !isMarker && r.ProducerEpoch <= epoch
		switch {
		case r.ProducerID != id, r.Offset < w.Offset, mayBeOwnRecord:
			continue
		case witness == nil:
			return marker{}, errWitnessGone
		case !isMarker: // a record of a later epoch
			return marker{}, errLaterMarker
		case int(r.ProducerEpoch) > highest && mayFollowLoss(), isBumpedCommit && !commitBumps: // a later transaction's marker
			return marker{}, errLaterMarker
		case !commitBumps && mayFollowLoss():
			return marker{}, errMarkerAfterOutage
		}
		out := Outcome{Aborted, Evidence{
			Source: "marker", Topic: w.Topic, Partition: w.Partition, Offset: r.Offset,
			ProducerEpoch: r.ProducerEpoch, Text: "the partition has an abort marker after the transaction's record",
		}}
		if committed {
			out.Verdict = Committed
			out.Evidence.Text = "the partition has a commit marker after the transaction's record"
		}
		return marker{out, r.Timestamp.Sub(witness.Timestamp)}, nil
	}
	isCompacted := witness == nil && log.readTo > w.Offset
	if isCompacted {
		return marker{}, fmt.Errorf("%w: %w", errNoMarker, errWitnessGone)
	}
	return marker{}, errNoMarker
}

// confirmByMarker checks the outcome that the coordinator reported for a resumed pre-TV2
// transaction. If the writer committed it, began the next one within the same millisecond and
// aborted that, the coordinator reports an abort with a matching epoch and start time. The
// coordinator's outcome stands if the marker cannot be read, or is not written yet, in which
// case there is no later transaction. It waits while the witness's partition has no reachable
// leader, and fails only if ctx or the client interrupts the search.
func (s *Session) confirmByMarker(ctx context.Context, t *transaction, reported Outcome) (Outcome, error) {
	ended := reported.Verdict == Committed || reported.Verdict == Aborted
	v := t.view()
	isResumedPreTV2 := v.isResumed() && !v.tv2
	if !ended || !isResumedPreTV2 {
		return reported, nil
	}
	marked, err := s.findMarker(ctx, t)
	switch {
	case err == nil && marked.Verdict != reported.Verdict:
		return marked, nil
	case err != nil && ctx.Err() != nil:
		return Outcome{}, fmt.Errorf("looking for the transaction's marker: %w", context.Cause(ctx))
	case errors.Is(err, kgo.ErrClientClosed):
		return Outcome{}, err
	}
	return reported, nil
}

// partitionLog is a partition in which scan looks for a marker.
type partitionLog interface {
	// fetch returns the records from offset on, and the offset after them.
	fetch(ctx context.Context, offset int64) (kgo.FetchPartition, int64, error)
	// continues reports whether to fetch again. If the transaction just ended, its markers are written
	// shortly, and the next fetch waits for them.
	continues(ctx context.Context, progressed, atEnd bool) bool
}

// scan yields a partition's records and markers from offset on. It stops after an error.
func scan(ctx context.Context, log partitionLog, offset int64) iter.Seq2[*kgo.Record, error] {
	return func(yield func(*kgo.Record, error) bool) {
		for {
			fetched, next, err := log.fetch(ctx, offset)
			if err != nil {
				yield(nil, err)
				return
			}
			for _, r := range fetched.Records {
				if !yield(r, nil) {
					return
				}
			}
			progressed := next > offset
			atEnd := next >= fetched.HighWatermark
			if !log.continues(ctx, progressed, atEnd) {
				return
			}
			offset = max(offset, next)
		}
	}
}

// witnessLog is a witness's partition, at whichever broker leads it.
type witnessLog struct {
	tc      *transport.Client
	id      string // the transactional ID
	witness Witness
	began   time.Time // when the search began
	readTo  int64     // the offset after the last batch that the search has read
}

func (l *witnessLog) continues(ctx context.Context, progressed, atEnd bool) bool {
	hasMore := progressed && !atEnd
	mayWait := time.Since(l.began) <= markerPatience && ctx.Err() == nil
	return hasMore || mayWait
}

func (l *witnessLog) fetch(ctx context.Context, offset int64) (kgo.FetchPartition, int64, error) {
	w := l.witness
	waiting := transport.NewWaitLog(l.tc.Logger(), "the leader of a partition that has a transaction's outcome")
	for {
		fetched, next, err := l.fetchOnce(ctx, offset)
		if errors.Is(err, transport.ErrLeaderMoved) {
			waiting.Failed(err, "transactional_id", l.id, "topic", w.Topic, "partition", w.Partition)
			select {
			case <-l.tc.RefreshTopics(w.Topic):
				continue
			case <-ctx.Done():
				err = context.Cause(ctx)
			case <-l.tc.Done(): // no refresh can succeed
				err = kgo.ErrClientClosed
			}
		}
		if err != nil {
			err = fmt.Errorf("reading the markers in partition %d of topic %q from offset %d: %w", w.Partition, w.Topic, offset, err)
			return fetched, next, err
		}
		waiting.Over()
		l.readTo = max(l.readTo, next)
		return fetched, next, nil
	}
}

// fetchOnce fetches from the cached leader.
func (l *witnessLog) fetchOnce(ctx context.Context, offset int64) (kgo.FetchPartition, int64, error) {
	var none kgo.FetchPartition
	w := l.witness
	info, err := l.topic(ctx)
	switch {
	case err != nil:
		return none, 0, err
	case l.isOtherTopic(info) && !info.At.After(l.began):
		// The cache may still describe the topic that the witness's has replaced. This error makes fetch refresh it.
		return none, 0, transport.ErrLeaderMoved
	case l.isOtherTopic(info):
		return none, 0, errWitnessTopicGone
	case int(w.Partition) >= len(info.Partitions) || w.Partition < 0:
		return none, 0, kerr.UnknownTopicOrPartition
	}
	from := transport.Position{Topic: w.Topic, Partition: w.Partition, Offset: offset}
	leader := info.Partitions[w.Partition].Leader
	fetched, next, err := l.tc.Fetch(ctx, leader, from, markerFetchWait)
	if errors.Is(err, kerr.OffsetOutOfRange) && l.startsAfterWitness(ctx, leader) {
		err = fmt.Errorf("%w: %w", errWitnessGone, err)
	}
	return fetched, next, err
}

// startsAfterWitness reports whether the leader has deleted the witness. OFFSET_OUT_OF_RANGE alone does not prove
// that: a stale leader whose log ends before the witness responds in the same way.
func (l *witnessLog) startsAfterWitness(ctx context.Context, leader int32) bool {
	w := l.witness
	start, res := query.Offset(ctx, l.tc, leader, w.Topic, w.Partition, request.Earliest, request.ReadUncommitted)
	return res.Err == nil && start > w.Offset
}

// isOtherTopic reports whether info describes another topic with the name of the witness's.
func (l *witnessLog) isOtherTopic(info *transport.Topic) bool {
	areKnown := l.witness.TopicID != noTopicID && info.ID != noTopicID
	return areKnown && l.witness.TopicID != info.ID
}

// topic loads the topic's metadata, retrying as the retry table allows. A missing
// topic counts as deleted after a short wait for a lagging broker.
func (l *witnessLog) topic(ctx context.Context) (*transport.Topic, error) {
	name := l.witness.Topic
	waiting := transport.NewWaitLog(l.tc.Logger(), "the metadata of a topic that has a transaction's outcome")
	began := time.Now()
	for {
		info, err := l.tc.Topic(ctx, name)
		if err != nil || info.Err == nil {
			return info, err
		}
		var ke *kerr.Error
		if !errors.As(info.Err, &ke) || !transport.Classify(int16(kmsg.Metadata), ke.Code).Retries() {
			return nil, transport.DeniedTopic(info.Err, kmsg.ACLOperationRead, name)
		}
		missing := ke.Code == kerr.UnknownTopicOrPartition.Code || ke.Code == kerr.UnknownTopicID.Code
		if missing && time.Since(began) > markerPatience {
			return nil, info.Err
		}
		waiting.Failed(info.Err, "transactional_id", l.id, "topic", name)
	}
}
