package main

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
)

// Without --from, --reassign has to infer which group --group has replaced. Suppose that a nightly job has a
// replayed record waiting, and that billing-v2 takes over the pending letters of billing. The job is the only
// group with stranded letters, but billing-v2 must not get them: billing has processed those records.

// otherPredecessors returns the groups other than stopped that --group may have replaced. Those are the groups
// whose letters it gets in this run, or got in an earlier one. The earlier runs count because a rerun has no
// pending letters left, and would otherwise send the stranded letters that the first run has held back.
func (r *replay) otherPredecessors(ctx context.Context, search *strandedSearch, stopped string) ([]string, error) {
	names := maps.Clone(search.predecessors)
	if err := r.state.scan(ctx, dlq.Place{}, func(l dlq.Letter) bool {
		if l.IsDeadLetter() {
			names[r.groups.OwnerOf(l)] = true
		}
		return len(names) <= replayListLimit // bounds the memory that invented group names can take
	}); err != nil {
		return nil, err
	}
	for _, name := range []string{"", stopped, r.opts.group} {
		delete(names, name)
	}
	var others []string
	for _, name := range slices.Sorted(maps.Keys(names)) {
		others = append(others, clipHeader(name, letterCellBytes))
	}
	return others, nil
}

// noteLeftStranded lists the stranded letters that the run does not send, and prints the command that does.
func (r *replay) noteLeftStranded(topics []strandedTopic, stopped string, others []string) {
	var places []string
	for _, t := range topics {
		for _, c := range t.copies {
			places = append(places, c.Letter.String())
		}
	}
	r.notef("Warning: not sending %s replayed for the stopped group %s: %s. Group %s also gets the dead letters of %s, so %s may be another service. If %s has replaced it, run",
		countOf(len(places), "dead letter"), stopped, replayGroupList(places), r.opts.group, replayGroupList(others), stopped, r.opts.group)
	fmt.Fprint(r.a.stderr, pasteLine(r.a.suggestReassign(r.state.letters.Name, r.opts.group, stopped, r.opts.to)))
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
