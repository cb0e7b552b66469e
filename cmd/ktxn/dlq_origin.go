package main

import (
	"bytes"
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/loop/replaytag"
)

// sourceRecords reads the records that have become dead letters. It keeps the last fetch, because the next
// letter's record is usually in there too.
type sourceRecords struct {
	topic   *query.Snapshot
	fetched []*kgo.Record
}

// verifyOrigin returns l without its origin, unless the record that has failed was a copy that a replay wrote.
//
// A loop of this release settles that when it writes the letter. Other writers keep the headers of a requeued
// record too, and only the producer ID in the source topic tells the two apart. If that record cannot be read,
// the origin is dropped: a wrong origin makes an inbox skip the record, and a missing one matters only in a rewind.
func (r *replay) verifyOrigin(ctx context.Context, l dlq.Letter) (dlq.Letter, error) {
	if !l.HasUnverifiedOrigin() {
		return l, nil
	}
	failed, err := r.sources.find(ctx, r.c, l)
	isUnreadable := isDLQDenial(err) || errors.Is(err, query.ErrTopicMissing) || errors.Is(err, errSourceGone)
	if err != nil && !isUnreadable {
		return l, err
	}
	if isUnreadable {
		if !r.hasWarnedOfOrigins {
			r.notef("Warning: cannot read the records of some dead letters, such as %s, in their source topic. They were replayed before, so after a rewind an inbox may apply both the first original and the new copy.", l.Place())
		}
		r.hasWarnedOfOrigins = true
		return l.WithoutOrigin(), nil
	}
	if _, isCopy := replaytag.OriginOf(failed); !isCopy {
		return l.WithoutOrigin(), nil
	}
	return l, nil
}

// errSourceGone says that the source topic no longer has the record of a dead letter.
var errSourceGone = errors.New("the record is no longer in its source topic")

// find returns the record that became l.
func (s *sourceRecords) find(ctx context.Context, c *cluster, l dlq.Letter) (*kgo.Record, error) {
	if found := s.lookUp(l); found != nil {
		return found, nil
	}
	if err := s.fetch(ctx, c, l); err != nil {
		return nil, err
	}
	if found := s.lookUp(l); found != nil {
		return found, nil
	}
	return nil, errSourceGone
}

// fetch reads the source partition of l from its source offset.
func (s *sourceRecords) fetch(ctx context.Context, c *cluster, l dlq.Letter) (err error) {
	if s.topic == nil || s.topic.Name != l.SourceTopic {
		s.topic, err = query.TakeSnapshot(ctx, door.Of(c.nc), l.SourceTopic)
		if err != nil {
			return err
		}
	}
	if int(l.SourcePartition) >= len(s.topic.Partitions) {
		return errSourceGone
	}
	if p := s.topic.Partitions[l.SourcePartition]; l.SourceOffset < p.Start || l.SourceOffset >= p.End {
		return errSourceGone
	}
	s.fetched, _, err = s.topic.Fetch(ctx, l.SourcePartition, l.SourceOffset)
	return err
}

// lookUp searches the last fetch. It compares the content too, because a recreated topic has other records at the same offsets.
func (s *sourceRecords) lookUp(l dlq.Letter) *kgo.Record {
	for _, r := range s.fetched {
		isAtSource := r.Offset == l.SourceOffset && r.Partition == l.SourcePartition && r.Topic == l.SourceTopic
		if isAtSource && bytes.Equal(r.Key, l.SourceKey()) && bytes.Equal(r.Value, l.Value) {
			return r
		}
	}
	return nil
}
