package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
)

// findDLQGroups looks up the cluster's groups, for as long as --timeout allows.
func findDLQGroups(ctx context.Context, c *cluster, notef func(format string, args ...any)) (*dlq.Groups, error) {
	groups := dlq.FindGroups(ctx, c.kgo)
	switch {
	case ctx.Err() != nil:
		return nil, fmt.Errorf("looking up the cluster's groups: %w", context.Cause(ctx))
	case groups.Err != nil:
		notef("Warning: cannot see all groups: %v.", groups.Err)
	case groups.MayBeHidden:
		notef("Warning: there may be groups that the replay cannot see: missing DESCRIBE ACL on the cluster or on groups.")
	}
	return groups, nil
}

// findGroups looks up the cluster's groups once per run.
func (r *replay) findGroups(ctx context.Context) (_ *dlq.Groups, err error) {
	if r.groups == nil {
		r.groups, err = findDLQGroups(ctx, r.c, r.notef)
	}
	return r.groups, err
}

// chooseGroup returns the group to tag a letter with, or "" for no tag. With a wrong tag, the group that
// needs the record passes over it. Without one, the groups that have processed it do so again. If neither
// is safe, the operator decides.
func (r *replay) chooseGroup(d *replayDestination, l dlq.Letter) (string, error) {
	owner := r.groups.OwnerOf(l)
	chosen := r.opts.group
	group := cmp.Or(chosen, owner)
	switch {
	case r.opts.allGroups:
		return "", nil
	case !d.readers.Has(group) && r.groups.Err != nil:
		return "", replayChoicef("cannot tell which groups read topic %q; run the command again once all group coordinators respond", d.name)
	case !d.readers.Has(group) && chosen == "":
		return "", d.checkUntagged(owner, r.groups.ReadersOf(l.SourceTopic))
	case !d.readers.Has(group):
		return "", d.notAReader(chosen)
	case owner != group && d.readers.Has(owner) && !r.opts.reassign:
		return "", replayChoicef("it is for group %q, which would pass over it; run the command without --group, or add --reassign if %q has replaced that group", owner, chosen)
	case chosen == "" && r.isOnlyReaderStopped(d, owner):
		return "", nil
	case d.policy == replayPolicyDelete:
		return group, nil
	}
	if others := d.readers.Except(group); len(others) > 0 || chosen != "" {
		return "", replayChoicef("a replay for one group needs the DESCRIBE_CONFIGS ACL on topic %q; grant it, or use --all-groups; the other groups are: %s", d.name, replayGroupList(others))
	}
	return "", nil
}

// isOnlyReaderStopped reports whether a group has no members, and certainly no other group reads d. A tag would
// then spare nobody, and a group that is about to replace the stopped one would pass over the record.
func (r *replay) isOnlyReaderStopped(d *replayDestination, group string) bool {
	return r.groups.IsComplete && d.readers.IsIdle(group) && len(d.readers.Except(group)) == 0
}

func (d *replayDestination) notAReader(chosen string) error {
	return replayChoicef("--group %q is not known to read topic %q, so the record would be lost; the groups that read it are: %s", chosen, d.name, replayGroupList(d.readers.Except(chosen)))
}

// checkUntagged fails if some reader of d has processed the record already, in its source.
func (d *replayDestination) checkUntagged(owner string, source dlq.Readers) error {
	const choices = "add --group with the one that needs the record, or --all-groups if each may process it again"
	ofSource := source.Except(owner)
	// readers holds the other groups that read both the source and d.
	readers := slices.DeleteFunc(d.readers.Except(owner), func(name string) bool { return !slices.Contains(ofSource, name) })
	switch {
	case owner != "" && len(readers) > 0:
		return replayChoicef("its group %q is not known to read topic %q, which is read by %s; %s", clipHeader(owner, letterCellBytes), d.name, replayGroupList(readers), choices)
	case len(readers) > 1:
		return replayChoicef("its headers do not show which group it is for, and topic %q is read by %s; %s", d.name, replayGroupList(readers), choices)
	}
	return nil
}

// announce says who gets the records, once for each destination and group. It fails if the operator disagrees.
func (r *replay) announce(ctx context.Context, d *replayDestination, group string) error {
	if d.announced[group] {
		return nil
	}
	d.announced[group] = true
	switch others := d.readers.Except(group); {
	case group != "" && len(others) > 0:
		r.notef("Records for group %s go to %s, which is also read by %s. Up-to-date ktxn loops, sinks and share consumers pass over them; any other client processes them too.", group, d.name, replayGroupList(others))
	case group != "":
		r.notef("Records for group %s go to %s.", group, d.name)
	case len(others) > 0:
		r.notef("Records for every group go to %s, which is read by %s.", d.name, replayGroupList(others))
	case r.groups.MayBeHidden || r.opts.to != "":
		r.notef("Records for every group go to %s, which no group is known to read.", d.name)
	}
	doubts := r.noteDoubts(d, group)
	if d.readers.IsIdle(group) {
		r.noteStoppedGroup(group)
	}
	mayHaveBeenReplaced := d.readers.IsIdle(group) && r.a.isInteractive // the records can be sent again, so a script goes ahead
	if len(doubts) == 0 && !mayHaveBeenReplaced {
		return nil
	}
	return r.confirmRoute(ctx, d, group, doubts)
}

// noteDoubts returns the ways in which the records may take effect twice, or overwrite others, unless a flag has settled
// them. Each completes the sentence "Add --yes if".
func (r *replay) noteDoubts(d *replayDestination, group string) (doubts []string) {
	if group != "" && len(d.readers.Except(group)) > 0 {
		doubts = append(doubts, "the other groups are ktxn loops or sinks, or may process the records again")
	}
	if d.policy == replayPolicyHidden && !r.opts.allowCompacted {
		doubts = append(doubts, "the topic is not compacted (otherwise add --allow-compacted)")
	}
	keepsOriginals := r.opts.to == "" && d.policy != replayPolicyCompact
	if group == "" && keepsOriginals {
		r.notef("The records for %s get no tag, so a group that later reads it from the beginning gets both the originals and the copies. --group NAME tags them for one group.", d.name)
		if isChosen := r.opts.allGroups || r.opts.allowCompacted; !isChosen {
			doubts = append(doubts, "the records need no tag (otherwise add --group)")
		}
	}
	return doubts
}

// noteStoppedGroup warns of a tag for a group without members.
func (r *replay) noteStoppedGroup(group string) {
	r.notef("Warning: group %s has no members, so the records wait until it runs again. If a group NAME replaces it, that group gets them only with this command, which also works after the replay:", group)
	fmt.Fprint(r.a.stderr, pasteLine(r.a.suggestReassign(r.state.letters.Name, "NAME", group, r.opts.to)))
}

// confirmRoute prompts at a terminal, and needs --yes in a script. A dry run needs neither.
func (r *replay) confirmRoute(ctx context.Context, d *replayDestination, group string, doubts []string) error {
	if r.opts.dryRun || r.opts.yes {
		return nil
	}
	whom := "every group"
	if group != "" {
		whom = "group " + group
	}
	if r.a.isInteractive {
		err := r.a.confirm(ctx, r.opts.changeFlags, fmt.Sprintf("Replay the records for %s?", whom))
		if err == nil || ctx.Err() != nil {
			return err
		}
	}
	advice := ""
	if len(doubts) > 0 {
		advice = "; add --yes if " + strings.Join(doubts, ", and ")
	}
	return replayChoicef("the replay to topic %q for %s was not confirmed, so none of those records was sent%s", d.name, whom, advice)
}

// replayListLimit is the most names that a message lists.
const replayListLimit = 100

func replayGroupList(names []string) string {
	if len(names) > replayListLimit {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:replayListLimit], ", "), len(names)-replayListLimit)
	}
	return cmp.Or(strings.Join(names, ", "), "none")
}
