package changelog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sync/semaphore"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/store"
	"github.com/ktxn/ktxn/internal/wait"
)

// Verdict says whether a partition of a changelog belongs to the group's offset.
type Verdict int

// The verdicts.
const (
	// Undecided means that the read has failed, or that the group's commits have kept it from a conclusion.
	Undecided Verdict = iota
	// Matches means that a member would accept the values at the group's offset.
	Matches
	// MatchesWhileActive means that the group has committed during the read, and the values fit one of those commits.
	MatchesWhileActive
	// Mismatch means that a member would fail with [ErrMismatch].
	Mismatch
)

// Finding describes one partition of a changelog.
type Finding struct {
	Verdict Verdict
	// Reason explains an Undecided or Mismatch verdict.
	Reason string
	// Keys and Bytes count what has been read, which may be only a part if the verdict is Undecided.
	Keys  int
	Bytes int64
	// Deleted is how many keys of the last commit are missing. It is set if the verdict is Matches only because
	// retention can have deleted those keys.
	Deleted int
	// Offset is the group's offset in the input's partition, or -1 if it has none.
	Offset int64
	// ResetTo is the offset to which the group can be reset to end a mismatch, or -1.
	ResetTo int64
	// Remedy says what to do about a mismatch that no reset would end.
	Remedy string
}

// OffsetFunc returns the group's offset in a partition of the input, or -1, with the metadata that is valid for it.
// With isStable, it fails with UNSTABLE_OFFSET_COMMIT if an open transaction has sent another offset.
type OffsetFunc func(ctx context.Context, index int32, isStable bool) (scheduler.Offset, error)

const (
	// firstRetryLimit is how long Examine retries a partition, usually to let an open transaction end.
	firstRetryLimit = 3 * time.Second
	// laterRetryLimit applies once Examine has given up on a partition, since a killed member leaves a transaction open
	// in many partitions.
	laterRetryLimit = 300 * time.Millisecond
)

// Examine restores each partition as a member would, and returns the findings by partition. It writes nothing, and
// holds the values of one partition at a time.
//
// Unlike a member, it cannot keep the group from committing, so the changelog may be ahead of the offset that it has
// fetched. It therefore reports a mismatch only if the offset is the same after the read, and is stable. An offset that
// is merely the same proves nothing: a commit's marker can reach the changelog before it reaches the group's coordinator.
func (t Topics) Examine(ctx context.Context, offsetOf OffsetFunc) ([]Finding, error) {
	l, err := t.describe(ctx)
	if err != nil {
		return nil, err
	}
	if l.input.partitions == 0 {
		return nil, errNoInput
	}
	x := examiner{topics: t, layout: l, offsetOf: offsetOf, retryLimit: firstRetryLimit, recheckFor: staleWatermarkTime}
	findings := make([]Finding, l.input.partitions)
	for i := range findings {
		findings[i] = x.examine(ctx, int32(i))
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
	}
	return findings, nil
}

// examiner is one call of Examine. It waits less for later partitions once waiting has not helped an earlier one.
type examiner struct {
	topics   Topics
	layout   layout
	offsetOf OffsetFunc
	// retryLimit is how long a partition's failed attempts are repeated before its verdict is Undecided.
	retryLimit time.Duration
	// recheckFor is how long a mismatch may be put down to a former leader's high watermark. It is 0 after the first
	// confirmed mismatch, whose cause usually affects all partitions.
	recheckFor time.Duration
}

// examine restores one partition into a new store, and describes the result.
func (x *examiner) examine(ctx context.Context, index int32) Finding {
	start, err := x.offsetOf(ctx, index, false)
	if err != nil {
		return Finding{Reason: err.Error(), Offset: -1, ResetTo: -1}
	}
	start.Partition.Index = index
	r := newRestore(x.topics, start, store.New(x.topics.Lifetime, nil), semaphore.NewWeighted(1))
	verdict, err := x.decide(ctx, r)
	contents := r.store.Contents()
	f := Finding{Verdict: verdict, Keys: contents.Entries, Bytes: contents.Bytes, Offset: start.Position.Offset, ResetTo: -1}
	if verdict == Matches && r.evidence.deletedBefore != 0 {
		f.Deleted = int(r.evidence.missingKeys())
	}
	if m, ok := errors.AsType[*mismatchError](err); ok {
		f.Reason = m.reason
		f.ResetTo = m.resetTo
		if m.resetTo < 0 {
			f.Remedy = m.remedy
		}
	} else if err != nil {
		f.Reason = err.Error()
	}
	return f
}

var (
	errActive   = errors.New("the group has committed during the read; check again, or stop the loop first")
	errUnstable = errors.New(`an open transaction has an offset for this partition; if it does not end, run "ktxn hanging"`)
)

// decide repeats the attempts of a restore until it has a verdict. The error explains an Undecided or Mismatch verdict.
func (x *examiner) decide(ctx context.Context, r *restore) (Verdict, error) {
	var waited time.Duration
	for {
		err := r.attempt(ctx, x.layout)
		if err == nil {
			return Matches, nil
		}
		isMismatch := errors.Is(err, ErrMismatch)
		began := time.Now()
		hasMoved, offsetErr := x.hasMoved(ctx, r.start, isMismatch)
		switch {
		case hasMoved && r.fitsLaterCommit():
			return MatchesWhileActive, nil
		case hasMoved:
			return Undecided, errActive
		case offsetErr != nil:
			err = offsetErr
		case isMismatch:
			needsRecheck := r.prepareRecheck(x.recheckFor)
			if !needsRecheck {
				x.recheckFor = 0
				return x.decideMismatch(ctx, r)
			}
			r.refreshLeader(ctx)
			wait.Sleep(ctx, x.recheckFor/20)
			continue
		}
		mayRetry := !IsFinal(err) && waited < x.retryLimit
		if mayRetry {
			mayRetry = wait.Sleep(ctx, laterRetryLimit/3)
		}
		if !mayRetry {
			x.retryLimit = laterRetryLimit
			return Undecided, err
		}
		waited += time.Since(began)
	}
}

// decideMismatch gives the verdict on a difference that a further read would not change.
func (x *examiner) decideMismatch(ctx context.Context, r *restore) (Verdict, error) {
	err := r.allowForRetention(ctx, x.layout)
	switch {
	case err == nil:
		return Matches, nil
	case errors.Is(err, ErrMismatch):
		return Mismatch, err
	default:
		return Undecided, err
	}
}

// hasMoved reports whether the group has committed since start. With mustBeStable, it fails if a commit is under way.
func (x *examiner) hasMoved(ctx context.Context, start scheduler.Offset, mustBeStable bool) (bool, error) {
	isOther := func(o scheduler.Offset) bool { return placeOf(o) != placeOf(start) || o.Checkpoint != start.Checkpoint }
	now, err := x.offsetOf(ctx, start.Partition.Index, false) // a busy group's offset is hardly ever stable
	if err == nil && mustBeStable && !isOther(now) {
		now, err = x.offsetOf(ctx, start.Partition.Index, true)
	}
	switch {
	case errors.Is(err, kerr.UnstableOffsetCommit):
		return false, errUnstable
	case err != nil:
		return false, fmt.Errorf("confirming the group's offset: %w", err)
	}
	return isOther(now), nil
}

// fitsLaterCommit reports whether the values are those of the changelog's last checkpoint, and the loop has gotten
// there from the offset with which the read began. If not, the read may simply have ended within a transaction.
func (r *restore) fitsLaterCommit() bool {
	committed, logged := r.evidence.committed, r.evidence.logged
	if committed == nil || logged == nil {
		return false
	}
	beganAtCheckpoint := committed.place == placeOf(r.start)
	logIsNotBehind := logged.offset >= committed.offset
	return beganAtCheckpoint && logIsNotBehind && logged.Digest == r.store.Contents().Digest
}
