package hanging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

const (
	// readLimit is how many bytes each pass of tracesOf may read in each partition whose leader remembers the producer.
	readLimit = 64 << 20
	// guessLimit is how many bytes all its passes may read in all other partitions of the topic together.
	// A leader forgets a producer after a day.
	guessLimit = 16 << 20
)

// lookBack is how long before the transaction's first record a search starts. The second duration is for a
// marker whose records the first pass has missed, and is Kafka's default limit for a transaction.
var lookBack = []time.Duration{clockSlack, 15 * time.Minute}

var errReadLimit = errors.New("the marker is too far from the transaction's start")

// marker is a marker that follows records of its producer.
type marker struct {
	in         Partition
	offset     int64
	epoch      int16
	outcome    Outcome
	recordTime time.Time // the timestamp of the first batch of those records that was read
}

func (m *marker) String() string {
	return fmt.Sprintf("the %s marker in %s at offset %d", m.outcome, m.in, m.offset)
}

// traces is what other partitions show about the epoch of a transaction.
type traces struct {
	ending     *marker   // a marker that has the next epoch, and follows records with this one
	unbumped   []*marker // the markers that have the epoch of their records: this one or the next
	nextIsUsed bool      // some leader has appended records with the next epoch
	incomplete error     // why the search may have missed traces, or nil
}

// search finds the traces of transactions in the whole cluster.
type search struct {
	*Cluster
	lost []*Finding

	remembered map[int64]map[Partition]producer // by producer ID; nil until it is loaded
	incomplete error
	done       map[[2]int64]*traces // by producer ID and epoch
}

// loadProducers queries the leaders of all partitions for what they remember of the lost transactions' producers.
func (s *search) loadProducers(ctx context.Context) {
	s.remembered = make(map[int64]map[Partition]producer)
	s.done = make(map[[2]int64]*traces)
	for _, f := range s.lost {
		s.remembered[f.ProducerID] = make(map[Partition]producer)
	}
	names, err := s.load(ctx)
	res := s.describeProducers(ctx, s.partitionsOf(names...), func(p producer) bool { return s.remembered[p.ProducerID] != nil })
	for in, producers := range res.values {
		for _, p := range producers {
			s.remembered[p.ProducerID][in] = p
		}
	}
	for _, name := range names {
		if cause := s.topics[name].err; cause != nil && err == nil {
			err = fmt.Errorf("%s: %w", name, cause)
		}
	}
	s.incomplete = cmp.Or(err, firstError(res.errs), s.seesAll(ctx, topicResource))
}

func firstError(errs map[Partition]error) error {
	if len(errs) == 0 {
		return nil
	}
	in := sortedKeys(errs)[0]
	return fmt.Errorf("%s: %w", in, transport.DeniedTopic(errs[in], kmsg.ACLOperationRead, in.Topic))
}

// tracesOf searches partitions for the markers of a finding's producer and epoch. It caches the result.
func (s *search) tracesOf(ctx context.Context, f *Finding) *traces {
	if s.remembered == nil {
		s.loadProducers(ctx)
	}
	key := [2]int64{f.ProducerID, int64(f.Epoch)}
	if t := s.done[key]; t != nil {
		return t
	}
	t := &traces{incomplete: s.incomplete}
	s.done[key] = t
	remembered := s.remembered[f.ProducerID]
	for _, p := range remembered {
		hasNextEpoch := p.ProducerEpoch == int32(f.Epoch)+1
		hasWritten := hasOpenTxn(p) || p.LastSequence >= 0
		if hasNextEpoch && hasWritten {
			t.nextIsUsed = true
		}
	}
	likely := slices.DeleteFunc(sortedKeys(remembered), func(in Partition) bool {
		p := remembered[in]
		return p.ProducerEpoch < int32(f.Epoch) || p.ProducerEpoch == int32(f.Epoch) && hasOpenTxn(p)
	})
	guessed := slices.DeleteFunc(s.partitionsOf(f.Topic), func(in Partition) bool {
		_, has := remembered[in]
		return has
	})
	parts := slices.Concat(likely, guessed)
	guessBudget := guessLimit
	for _, back := range lookBack {
		starts := s.startsSince(ctx, slices.SortedFunc(slices.Values(parts), Partition.compare), max(0, f.first.MaxTimestamp-back.Milliseconds()))
		t.incomplete = cmp.Or(t.incomplete, firstError(starts.errs))
		var again []Partition
		for _, in := range parts {
			start, has := starts.values[in]
			if !has || start < 0 {
				continue
			}
			r := reader{traces: t, in: in, txn: f}
			budget := new(readLimit)
			if _, isLikely := remembered[in]; !isLikely {
				budget = &guessBudget
			}
			if err := r.read(ctx, s.Cluster, start, budget); err != nil && t.incomplete == nil {
				t.incomplete = fmt.Errorf("%s: %w", in, err)
			}
			if t.ending != nil && t.ending.outcome == Commit {
				return t
			}
			if r.missedRecords {
				again = append(again, in)
			}
		}
		parts = again
	}
	return t
}

// startsSince returns an offset for each of some sorted partitions, before which all records are older than millis. It is
// negative if neither the leader's lookup nor the partition's last batch shows a later one.
//
// In a compacted topic, a leader can find no offset for a time although it has later records (see
// query.Reader.FirstSince). If the partition's last batch shows that, the search reads from the log's start.
func (s *search) startsSince(ctx context.Context, parts []Partition, millis int64) results[int64] {
	starts := s.listOffsets(ctx, parts, millis, request.ReadUncommitted)
	notFound := slices.DeleteFunc(slices.Clone(parts), func(in Partition) bool {
		start, isListed := starts.values[in]
		return !isListed || start >= 0
	})
	if len(notFound) == 0 {
		return starts
	}
	logStarts := s.listOffsets(ctx, notFound, request.Earliest, request.ReadUncommitted)
	ends := s.listOffsets(ctx, notFound, request.Latest, request.ReadUncommitted)
	for _, in := range notFound {
		err := cmp.Or(logStarts.errs[in], ends.errs[in])
		hasMissedRecords := false
		if err == nil && logStarts.values[in] < ends.values[in] {
			hasMissedRecords, err = s.hasBatchSince(ctx, in, ends.values[in]-1, millis)
		}
		if err != nil {
			starts.errs[in] = err
		} else if hasMissedRecords {
			starts.values[in] = logStarts.values[in]
		}
	}
	return starts
}

// hasBatchSince reports whether the batch at an offset has a timestamp of at least millis.
func (s *search) hasBatchSince(ctx context.Context, in Partition, offset, millis int64) (bool, error) {
	rp, err := s.fetch(ctx, in, offset, 1) // brokers return at least one batch
	if err != nil {
		return false, err
	}
	batches := splitBatches(rp.RecordBatches)
	return len(batches) > 0 && batches[0].MaxTimestamp >= millis, nil
}

// reader adds the traces in one partition.
type reader struct {
	*traces
	in  Partition
	txn *Finding

	// first is the producer's first batch of records since its previous marker or epoch, and last is its
	// latest batch of records.
	first, last *batch
	// missedRecords is true if a marker with the next epoch came before any of the producer's records,
	// so that the read may have begun too late.
	missedRecords bool
}

// read passes the producer's batches from an offset on to add, and subtracts the fetched bytes from budget.
func (r *reader) read(ctx context.Context, c *Cluster, offset int64, budget *int) error {
	for *budget > 0 {
		rp, err := c.fetch(ctx, r.in, offset, fetchBytes)
		if err != nil {
			return err
		}
		*budget -= len(rp.RecordBatches)
		from := offset
		for _, b := range splitBatches(rp.RecordBatches) {
			if b.ProducerID == r.txn.ProducerID && !r.add(b) {
				return nil
			}
			offset = max(offset, b.NextOffset())
		}
		switch {
		case offset >= rp.HighWatermark:
			return nil
		case offset == from:
			return kerr.CorruptMessage
		}
	}
	return errReadLimit
}

// add takes the producer's next batch, and reports whether later ones can matter.
func (r *reader) add(b *batch) bool {
	switch ahead := int(b.ProducerEpoch) - int(r.txn.Epoch); {
	case ahead < 0:
		return true
	case ahead > 1:
		return false
	case !b.IsControl():
		if r.first == nil || r.first.ProducerEpoch != b.ProducerEpoch {
			r.first = b
		}
		r.last = b
		return true
	case r.first == nil || b.outcome() == "":
		if ahead == 1 && r.last == nil {
			r.missedRecords = true
		}
		r.first = nil
		return true
	}
	m := &marker{r.in, b.FirstOffset, b.ProducerEpoch, b.outcome(), time.UnixMilli(r.first.MaxTimestamp)}
	switch {
	case b.ProducerEpoch == r.first.ProducerEpoch:
		r.unbumped = append(r.unbumped, m)
		r.first = nil
		return b.ProducerEpoch == r.txn.Epoch
	case b.PartitionLeaderEpoch > r.last.PartitionLeaderEpoch+1:
		// The partition may have been without a leader, and have lost the marker as well.
	case r.ending == nil || m.outcome == Commit:
		r.ending = m
	}
	return false
}
