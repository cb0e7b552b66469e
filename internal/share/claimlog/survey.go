package claimlog

import (
	"context"
	"maps"
	"slices"

	"github.com/ktxn/ktxn/internal/kafka/request"
)

// KeepGaps keeps this member's checkpoints from raising a floor over offsets that have no claim and are
// not verified yet, since they may be dropped records. It must be called before Open.
func (l *Log) KeepGaps() { l.keepsGaps = true }

// Survey compares what a group has finished with what it has committed.
type Survey struct {
	generation int64                         // the group's generation when the survey began
	listed     map[string]map[Partition]bool // the partitions that existed, by topic
	// Partitions has the partitions that have a baseline, and for which the brokers have reported a start offset.
	Partitions map[Partition]Surveyed
}

// Surveyed is a partition in a [Survey].
type Surveyed struct {
	Topic string
	// End is the offset below which the group has finished everything.
	End int64
	// Gaps are the offsets below End that are neither verified, committed nor claimed.
	Gaps Ranges
	// Forgotten are the offsets over which a member without KeepGaps has raised the floor before they were verified.
	Forgotten Ranges

	idleAt int64 // the partition's end offset if the group had no lag, or else 0
}

// position is where a group is in a partition, according to the brokers.
type position struct {
	Progress // both -1 if unknown

	topic string
	end   int64 // the partition's end offset; -1 if unknown
	isNew bool  // the group has never read the partition, or it was added since the previous survey
}

// Survey stores the baselines that are missing in topics and returns the gaps. fromStart reports
// whether the group begins at the start of a partition that is new to it, and is called only if there is
// one. previous may be nil.
func (l *Log) Survey(ctx context.Context, topics []string, fromStart func(context.Context) bool, previous *Survey) (*Survey, error) {
	l.mu.Lock()
	s := &Survey{generation: l.view.Generation(l.group), Partitions: make(map[Partition]Surveyed)}
	l.mu.Unlock()
	positions, err := l.positions(ctx, topics, s, previous)
	if err == nil {
		// Read second. A record is acknowledged after its commit and fetched after its baseline is
		// stored, so the log then has both for all that the group has passed.
		err = l.ReadToEnd(ctx)
	}
	if err == nil {
		err = l.storeBaselines(ctx, s.generation, positions, fromStart)
	}
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.view.isWhole() || l.view.Generation(l.group) != s.generation { // the positions may predate a reset
		return s, nil
	}
	for p, at := range positions {
		verified, hasBaseline := l.view.Verified(l.group, p)
		if !hasBaseline || at.Start < 0 {
			continue
		}
		found := Surveyed{Topic: at.topic, End: at.Start}
		if at.end >= 0 && at.Finished == at.end {
			found.idleAt = at.end
		}
		// Brokers store a start offset only with the next acknowledgement, so the last drop in an idle
		// partition would stay hidden. A lag of 0 stands in for the start offset, but only in two consecutive
		// surveys, because the lag may be wrong for a moment.
		if previous != nil && previous.Partitions[p].idleAt == found.idleAt {
			found.End = max(found.End, found.idleAt)
		}
		gaps := l.view.Gaps(l.group, p, found.End)
		found.Gaps = gaps.Without(l.view.Claimed(l.group, p, gaps))
		if floor := l.view.done[l.group].Partitions[p].Floor; floor > verified {
			found.Forgotten = Ranges{{verified, floor - 1}}
			found.End = max(found.End, floor)
		}
		s.Partitions[p] = found
	}
	return s, nil
}

// positions returns the group's position in every partition of the topics, and lists them in s.
func (l *Log) positions(ctx context.Context, topics []string, s, previous *Survey) (map[Partition]position, error) {
	ends, err := l.ends(ctx, topics) // first, or records that arrive in between would count as finished
	if err != nil {
		return nil, err
	}
	starts, err := l.starts(ctx)
	if err != nil {
		return nil, err
	}
	positions := make(map[Partition]position)
	s.listed = make(map[string]map[Partition]bool)
	for _, name := range topics {
		t, err := l.tc.Topic(ctx, name)
		if err != nil {
			return nil, err
		}
		if t.Err != nil && !isMissing(t.Err) {
			continue
		}
		s.listed[name] = make(map[Partition]bool)
		for i := range t.Partitions {
			p := Partition{t.ID, int32(i)}
			at := position{Progress: Progress{Start: -1, Finished: -1}, topic: name, end: -1}
			if end, ok := ends[p]; ok {
				at.end = end
			}
			start, isInGroup := starts[p]
			wasTopicListed := previous != nil && previous.listed[name] != nil
			wasAdded := wasTopicListed && !previous.listed[name][p]
			at.isNew = !isInGroup || wasAdded
			s.listed[name][p] = true
			if isInGroup {
				at.Start = start.StartOffset
				at.Finished = start.StartOffset
				if at.Start >= 0 && at.end >= 0 && start.Lag >= 0 {
					at.Finished = max(at.Start, at.end-start.Lag)
				}
			}
			positions[p] = at
		}
	}
	return positions, nil
}

// storeBaselines gives a baseline to each partition that has none, if it is known where the group is.
// The baseline is the offset below which no member searches for dropped records:
//
//   - If the group already has a position in the partition, it is that position.
//   - If the partition is empty, or new to a group with share.auto.offset.reset=earliest, it is the
//     beginning of the partition.
//   - Otherwise, it is the first start offset that the brokers report. A record that is dropped before
//     the next survey, within 10 seconds, can then go unnoticed.
//
// A partition that the group lists without a start offset may be new, or its state may be unreadable
// for a moment. Taking it for new would make every record that was ever accepted a dropped one.
func (l *Log) storeBaselines(ctx context.Context, generation int64, positions map[Partition]position, fromStart func(context.Context) bool) error {
	baselines := make(map[Partition]int64)
	unread := make(map[Partition]string) // the topics of the partitions that the group has yet to read
	l.mu.Lock()
	if !l.view.isWhole() {
		positions = nil
	}
	reached := l.view.reached(l.group)
	for p, at := range positions {
		if _, hasBaseline := l.view.Verified(l.group, p); hasBaseline {
			continue
		}
		had, hasClaims := reached[p]
		if at.isNew && had.Start == 0 {
			unread[p] = at.topic
		}
		switch {
		case at.Start >= 0 && hasClaims:
			baselines[p] = max(at.Start, had.Start)
		case at.Start >= 0: // the start offset lags behind what was accepted before there was a claim log
			baselines[p] = at.Finished
		case at.end == 0:
			baselines[p] = 0
		}
	}
	l.mu.Unlock()
	if len(unread) > 0 && fromStart(ctx) {
		topics := slices.Compact(slices.Sorted(maps.Values(unread)))
		starts, err := l.listOffsets(ctx, topics, request.Earliest, func(p Partition) bool { return unread[p] != "" })
		if err != nil {
			return err
		}
		for p := range unread {
			baselines[p] = max(starts[p], 0) // 0 if its leader does not tell
		}
	}
	return l.storeVerified(ctx, generation, baselines)
}

// Verify raises the verified offsets of a survey's partitions over what is committed, and over the
// offsets in empty, which have no record.
func (l *Log) Verify(ctx context.Context, s *Survey, empty map[Partition]Ranges) error {
	raised := make(map[Partition]int64)
	l.mu.Lock()
	for p, found := range s.Partitions {
		now, hasBaseline := l.view.Verified(l.group, p)
		next := l.view.NextVerified(l.group, p, found.End, empty[p])
		if hasBaseline && next > now {
			raised[p] = next
		}
	}
	l.mu.Unlock()
	return l.storeVerified(ctx, s.generation, raised)
}

// storeVerified writes a record that raises the group's verified offsets, and reads it back into the view.
func (l *Log) storeVerified(ctx context.Context, generation int64, offsets map[Partition]int64) error {
	if len(offsets) == 0 {
		return nil
	}
	if err := l.write(ctx, VerifiedRecord(l.group, generation, offsets).Encode()); err != nil {
		return err
	}
	return l.ReadToEnd(ctx)
}
