package claimlog

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

// growth says how much the log has grown since the last checkpoint, whoever wrote that.
type growth struct {
	since      time.Time // of the last checkpoint, or of the first claim
	claims     int
	bytes      int
	checkpoint int // size of the last one
	shortening bool
}

const (
	// claimOverhead is what a claim takes on disk besides its value: the header of its batch,
	// and the marker.
	claimOverhead = 140
	// minGrowth and maxAge are when a checkpoint is due. A new reader has to read that much. And
	// a reset of the group's offsets is noticed if it goes back behind the last checkpoint.
	minGrowth = 64 << 10
	maxAge    = 10 * time.Second
	// checkpointShare keeps checkpoints, which grow with the number of partitions, a small part
	// of what is written.
	checkpointShare = 16
	shortenTimeout  = 10 * time.Second
	warnEvery       = 10 * time.Minute
)

func (g *growth) add(r Record, size int) {
	if r.Checkpoint != nil {
		*g = growth{checkpoint: size, since: time.Now(), shortening: g.shortening}
		return
	}
	if g.since.IsZero() {
		g.since = time.Now()
	}
	g.claims++
	g.bytes += size + claimOverhead
}

// shortenIfDue shortens the log in the background if it has grown much. Each member waits a
// little longer than others, since one is enough. mu is held.
func (l *Log) shortenIfDue() {
	g := &l.growth
	due := g.claims > 0 && time.Since(g.since) > time.Duration(l.spread*float64(maxAge)) ||
		float64(g.bytes) > l.spread*float64(max(minGrowth, checkpointShare*g.checkpoint))
	if !due || g.shortening || l.closing.Err() != nil {
		return
	}
	g.shortening = true
	l.shortening.Go(func() {
		ctx, cancel := context.WithTimeout(l.closing, shortenTimeout)
		defer cancel()
		err := l.Shorten(ctx)
		if err != nil && l.closing.Err() == nil && time.Since(l.warnedLongAt) > warnEvery {
			l.warnedLongAt = time.Now()
			l.tc.Logger().Log(kgo.LogLevelWarn, "unable to shorten the claim log; it grows, and a new member has to read all of it", "topic", l.topic, "group", l.group, "err", err)
		}
		l.mu.Lock()
		l.growth.shortening = false
		if err != nil {
			l.growth.since, l.growth.bytes = time.Now(), 0 // tries again after a while
		}
		l.mu.Unlock()
	})
}

// Shorten writes a checkpoint, and deletes what it covers.
func (l *Log) Shorten(ctx context.Context) error {
	covers, err := l.writeCheckpoint(ctx)
	if err != nil {
		return err
	}
	return l.deleteBelow(ctx, covers)
}

// writeCheckpoint returns the offset below which the checkpoint covers the log.
func (l *Log) writeCheckpoint(ctx context.Context) (int64, error) {
	if err := l.learnProgress(ctx); err != nil {
		return 0, err
	}
	var covers int64
	var value []byte
	err := l.readUntil(ctx, func() bool {
		if l.view.IsNew() { // its checkpoint could hide a gap
			return false
		}
		var done map[string]Done
		done, covers = l.view.Checkpoint()
		value = Record{Checkpoint: done, Covers: covers}.Encode()
		return true
	})
	if err != nil {
		return 0, err
	}
	return covers, l.write(ctx, value)
}

// write appends a record outside of any transaction.
func (l *Log) write(ctx context.Context, value []byte) error {
	l.mu.Lock()
	if l.writer == nil {
		// A checkpoint may be there twice.
		w, err := kgo.NewClient(append(transport.Settings(l.tc.LookupClient()), kgo.DisableIdempotentWrite(), kgo.ProducerLinger(0), kgo.DefaultProduceTopic(l.topic))...)
		if err != nil {
			l.mu.Unlock()
			return err
		}
		l.writer = w
	}
	w := l.writer
	l.mu.Unlock()
	// Not ProduceSync, which waits for a request in flight whatever ctx says.
	written := make(chan error, 1)
	w.Produce(ctx, &kgo.Record{Value: value}, func(_ *kgo.Record, err error) { written <- err })
	var err error
	select {
	case err = <-written:
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	if err != nil {
		return l.explain("writing", err)
	}
	return nil
}

// deleteBelow deletes the entries below an offset.
func (l *Log) deleteBelow(ctx context.Context, offset int64) error {
	return l.atLeader(ctx, "shortening", func(leader int32) (bool, error) {
		res := l.tc.Lookup().Do(ctx, transport.Call{
			Target: transport.Node(leader),
			New: func() kmsg.Request {
				req := kmsg.NewPtrDeleteRecordsRequest()
				req.TimeoutMillis = int32(shortenTimeout / time.Millisecond)
				rt := kmsg.NewDeleteRecordsRequestTopic()
				rt.Topic = l.topic
				rt.Partitions = append(rt.Partitions, kmsg.DeleteRecordsRequestTopicPartition{Offset: offset})
				req.Topics = append(req.Topics, rt)
				return req
			},
			Code: func(r kmsg.Response) (int16, string) {
				for _, t := range r.(*kmsg.DeleteRecordsResponse).Topics {
					for _, p := range t.Partitions {
						return p.ErrorCode, ""
					}
				}
				return kerr.UnknownServerError.Code, ""
			},
			Give: func(transport.Result) bool { return true }, // another node may lead by now
		})
		if errors.Is(res.Err, kerr.OffsetOutOfRange) { // another member has deleted more
			return false, nil
		}
		return res.Class.Retries(), res.Err
	})
}

// Close ends what goes on in the background. If the member has claimed anything, it first notes
// how far the group has come: a reset of its offsets is noticed by that.
func (l *Log) Close(ctx context.Context, claimed bool) error {
	var err error
	if claimed {
		_, err = l.writeCheckpoint(ctx)
	}
	l.mu.Lock()
	l.close() // under the lock, so that shortenIfDue starts nothing after the Wait
	l.mu.Unlock()
	l.shortening.Wait()
	l.mu.Lock()
	w := l.writer
	l.writer = nil
	l.mu.Unlock()
	if w != nil {
		w.Close()
	}
	return err
}
