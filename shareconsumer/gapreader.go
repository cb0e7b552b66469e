package shareconsumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/share/claimlog"
)

// gapReader fetches the offsets of a partition that have no claim, outside of the share group. Most
// have no record either: they are markers, were aborted, or were removed by compaction.
type gapReader struct {
	proto     *protocol
	topic     string
	partition claimlog.Partition
	// report is called for offsets that can never be read. They count as empty afterward.
	report func(offsets claimlog.Ranges, why error)

	unread claimlog.Ranges // offsets that are still to be fetched
	empty  claimlog.Ranges // offsets that are known to have no record

	// tooLarge is the error of a batch above the decompression limit. Its offsets are in neither set, and so stay unverified.
	tooLarge error
}

const (
	// gapTimeout keeps a leader that does not respond from using up a search.
	gapTimeout = 10 * time.Second
	// farApart is the distance between two single offsets above which a fetch for each is cheaper than
	// reading the records in between.
	farApart = 100
)

var errRetention = errors.New("retention or DeleteRecords has removed them")

// recordsIn returns which of a partition's offsets have a committed record that can be read. It stops fetching once it
// has found enough of them.
func (pr *protocol) recordsIn(ctx context.Context, topic string, p claimlog.Partition, offsets claimlog.Ranges, enough int) (found claimlog.Ranges, _ error) {
	read := gapReader{proto: pr, topic: topic, partition: p, unread: offsets, report: func(claimlog.Ranges, error) {}}
	for count := 0; len(read.unread) > 0 && count < enough; {
		recs, err := read.next(ctx)
		if err != nil {
			return nil, errPartition(topic, p.Index, err)
		}
		for _, r := range recs {
			found.Add(claimlog.Range{First: r.Offset, Last: r.Offset})
		}
		count += len(recs)
	}
	return found, nil
}

// next fetches once, and returns the committed records that it finds in the unread offsets.
func (g *gapReader) next(ctx context.Context) ([]*Record, error) {
	ctx, cancel := context.WithTimeout(ctx, gapTimeout)
	defer cancel()
	t, err := g.proto.tc.Topic(ctx, g.topic)
	if err != nil {
		return nil, err
	}
	if t.ID != g.partition.TopicID || int(g.partition.Index) >= len(t.Partitions) {
		return nil, kerr.UnknownTopicID
	}
	leader := t.Partitions[g.partition.Index].Leader
	if leader < 0 {
		g.proto.tc.RefreshTopics(g.topic)
		return nil, kerr.LeaderNotAvailable
	}
	first := g.unread[0]
	isFarFromNext := len(g.unread) == 1 || g.unread[1].First-first.Last > farApart
	oneBatch := first.First == first.Last && isFarFromNext
	from := transport.Position{Topic: g.topic, TopicID: t.ID, Partition: g.partition.Index, Offset: first.First}
	rp, err := query.FetchCommitted(ctx, g.proto.tc, leader, from, oneBatch)
	switch {
	case errors.Is(err, kerr.OffsetOutOfRange):
		return nil, g.skipDeleted(ctx, leader)
	case err != nil:
		g.proto.tc.RefreshTopics(g.topic)
		return nil, err
	}
	return g.decode(rp), nil
}

// decode removes the offsets that a fetch has covered from g.unread, and returns the records among them.
// It adds the other offsets to g.empty.
func (g *gapReader) decode(rp *kmsg.FetchResponseTopicPartition) []*Record {
	from := g.unread[0].First
	opts := kgo.ProcessFetchPartitionOpts{Offset: from, IsolationLevel: kgo.ReadCommitted(), Topic: g.topic, Partition: g.partition.Index}
	batches, _ := splitBatches(rp.RecordBatches)
	intact := readIntact(opts, *rp, batches, g.proto.cfg.decompressor, func(kgo.FetchBatchMetrics) {})
	if intact.next <= from {
		rest := intact.rest
		if len(rest) == 0 { // an open transaction hides the rest for now
			g.unread = nil
			return nil
		}
		end := rest[0].endOffset()
		if len(rest) > 1 { // the header may be what is corrupt
			end = rest[1].baseOffset()
		}
		end = max(end, from+1)
		cause := readIntact(opts, *rp, rest[:1], g.proto.cfg.decompressor, func(kgo.FetchBatchMetrics) {}).err // intact.err may be a later batch's
		if isTooLarge(cause) {
			g.takeBelow(end)
			g.tooLarge = errTooLarge(from, end-1)
		} else {
			g.giveUp(end, fmt.Errorf("their batch cannot be read: %w", cmp.Or(cause, errCutShort)))
		}
		return nil
	}
	read := g.takeBelow(intact.next)
	acq := &acquisition{
		proto:     g.proto,
		session:   &shareSession{lost: true},
		raw:       rawRecords{bytes: rp.RecordBatches, first: from},
		partition: &sharePartition{key: partitionKey{g.partition.TopicID, g.partition.Index}, topic: g.topic},
	}
	var recs []*Record
	var offsets claimlog.Ranges
	for _, r := range intact.records {
		if read.Has(r.Offset) {
			lock := &lockedRecord{offset: r.Offset, record: r, from: acq, stage: delivered}
			recs = append(recs, new(lock.forApplication(r)))
			offsets.Add(claimlog.Range{First: r.Offset, Last: r.Offset})
		}
	}
	acq.unfinished = len(recs)
	g.addEmpty(read.Without(offsets))
	return recs
}

// skipDeleted gives up the offsets below the start of the partition.
func (g *gapReader) skipDeleted(ctx context.Context, leader int32) error {
	start, res := query.Offset(ctx, g.proto.tc, leader, g.topic, g.partition.Index, request.Earliest, request.ReadUncommitted)
	if res.Err != nil {
		return res.Err
	}
	if start <= g.unread[0].First { // the leader is behind
		return kerr.OffsetOutOfRange
	}
	g.giveUp(start, errRetention)
	return nil
}

// giveUp reports the unread offsets below an offset as unreadable, and counts them as empty.
func (g *gapReader) giveUp(below int64, why error) {
	offsets := g.takeBelow(below)
	g.report(offsets, why)
	g.addEmpty(offsets)
}

func (g *gapReader) addEmpty(offsets claimlog.Ranges) {
	for _, r := range offsets {
		g.empty.Add(r)
	}
}

// takeBelow removes the unread offsets below end and returns them.
func (g *gapReader) takeBelow(end int64) (taken claimlog.Ranges) {
	for len(g.unread) > 0 && g.unread[0].First < end {
		r := g.unread[0]
		if r.Last >= end {
			g.unread = append(claimlog.Ranges{{First: end, Last: r.Last}}, g.unread[1:]...)
			return append(taken, claimlog.Range{First: r.First, Last: end - 1})
		}
		taken = append(taken, r)
		g.unread = g.unread[1:]
	}
	return taken
}
