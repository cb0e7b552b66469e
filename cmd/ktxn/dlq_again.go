package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
)

// sendsAgain reports whether the run looks for stranded letters.
func (r *replay) sendsAgain() bool { return r.opts.reassign && len(r.state.positions) > 0 }

// sendStrandedAgain gives --group the letters that earlier replays have tagged for a stopped group. It must
// follow takeOver, or two runs could find the same copies and both send them.
func (r *replay) sendStrandedAgain(ctx context.Context) error {
	groups, err := r.findGroups(ctx)
	if err != nil {
		return err
	}
	search := strandedSearch{
		a: r.a, c: r.c, state: r.state, groups: groups,
		to:              r.opts.to,
		from:            r.opts.from,
		successor:       r.opts.group,
		skipsUnreadable: r.opts.from == "",
	}
	topics, err := search.run(ctx)
	if err != nil {
		return err
	}
	stopped := strandedGroups(topics)
	if len(stopped) > 0 && r.opts.from == "" { // a stopped group may be another service, such as a nightly job
		return replayChoicef("records were replayed for groups that have stopped: %s; add --from with the group that %q has replaced, even if that is not among them",
			replayGroupList(stopped), r.opts.group)
	}
	for _, t := range topics {
		if err := r.checkSuccessor(ctx, t.Name); err != nil {
			return fmt.Errorf("cannot send the records of group %q again: %w", stopped[0], err)
		}
	}
	for _, t := range topics {
		r.notef("Warning: group %s has not consumed the records that were replayed for it to %s, so group %s gets new copies. If %s ever runs again, it processes them a second time.",
			stopped[0], t.Name, r.opts.group, stopped[0])
		if err := r.sendCopies(ctx, t); err != nil {
			return err
		}
	}
	return nil
}

// warnOfUnknownFrom keeps a misspelled --from from looking like a group without stranded letters.
func (r *replay) warnOfUnknownFrom(ctx context.Context) error {
	if r.opts.from == "" {
		return nil
	}
	groups, err := r.findGroups(ctx)
	if err == nil && !groups.IsReader(r.opts.from) {
		r.notef("Warning: --from: group %s is not known to read any topic, so nothing is sent again for it. Check its name. If it was deleted, its offsets are gone too.", r.opts.from)
	}
	return err
}

// checkSuccessor returns nil if records in a topic may be tagged for --group.
func (r *replay) checkSuccessor(ctx context.Context, topic string) error {
	switch d, err := r.destination(ctx, topic); {
	case err != nil:
		return err
	case !d.readers.Has(r.opts.group):
		return d.notAReader(r.opts.group)
	case d.policy == replayPolicyHidden:
		return replayChoicef("a replay for one group needs the DESCRIBE_CONFIGS ACL on topic %q", topic)
	case d.policy == replayPolicyCompact:
		return replayChoicef("topic %q is now compacted, so they could overwrite newer values", topic)
	default:
		return r.announce(ctx, d, r.opts.group)
	}
}

// sendCopies sends a topic's stranded copies again, for --group. It fetches them a second time, so that the
// search need not keep their contents.
func (r *replay) sendCopies(ctx context.Context, t strandedTopic) error {
	for left := t.copies; len(left) > 0; {
		records, next, err := t.Fetch(ctx, left[0].Partition, left[0].Offset)
		if err != nil {
			return err
		}
		var steps []replayStep
		partition := left[0].Partition
		isFetched := func(c *dlq.Copy) bool { return c.Partition == partition && c.Offset < next }
		for len(left) > 0 && isFetched(left[0]) {
			stranded := left[0]
			left = left[1:]
			at, isFound := slices.BinarySearchFunc(records, stranded.Offset, func(r *kgo.Record, offset int64) int { return int(r.Offset - offset) })
			if !isFound {
				return fmt.Errorf("offset %d in partition %d of topic %q was deleted meanwhile, so run the command again", stranded.Offset, partition, t.Name)
			}
			if r.opts.skip[stranded.Letter] {
				r.notef("Not sending dead letter %s again: %v.", stranded.Letter, errListedInSkip)
			} else {
				step := r.stepAgain(stranded, records[at])
				r.sent.AddCopy(step.again, step.Place())
				steps = append(steps, step)
			}
		}
		if err := r.commitAgain(ctx, steps); err != nil {
			return err
		}
	}
	return nil
}

// stepAgain returns the step that sends a stranded copy again, tagged for --group. copied is the copy's record.
func (r *replay) stepAgain(c *dlq.Copy, copied *kgo.Record) replayStep {
	letter := &kgo.Record{Topic: r.state.letters.Name, Partition: c.Letter.Partition, Offset: c.Letter.Offset}
	return replayStep{Letter: dlq.Letter{Record: letter, SourceTopic: c.SourceTopic}, again: dlq.Readdress(copied, r.opts.group, r.opts.keepTimestamps)}
}

// commitAgain commits the steps of stranded letters, and returns errReplayLimit if --limit leaves some out.
// It stores no position, because the position has already passed these letters.
func (r *replay) commitAgain(ctx context.Context, steps []replayStep) (stop error) {
	if room := r.opts.limit - r.result.Replayed; r.opts.limit > 0 && uint64(len(steps)) > room {
		steps = steps[:room]
		stop = errReplayLimit
	}
	if len(steps) == 0 {
		return stop
	}
	if err := r.commitInBatches(steps, func(batch, _ []replayStep) error {
		return r.transact(ctx, batch, func(context.Context) error { return nil })
	}); err != nil {
		return err
	}
	return stop
}
