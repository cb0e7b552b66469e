package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
)

// findGroups looks up the cluster's groups once per run.
func (r *replay) findGroups(ctx context.Context) *dlq.Groups {
	if r.groups != nil {
		return r.groups
	}
	ctx, cancel := withDLQStepTimeout(ctx)
	defer cancel()
	switch r.groups = dlq.FindGroups(ctx, r.c.kgo); {
	case r.groups.Err != nil:
		r.notef("Warning: cannot see all groups: %v.", r.groups.Err)
	case r.groups.MayBeHidden:
		r.notef("Warning: there may be groups that the replay cannot see: missing DESCRIBE ACL on the cluster or on groups.")
	}
	return r.groups
}

// chooseGroup returns the group to tag a letter with, or "" for no tag. With a wrong tag, the group that
// needs the record passes over it. Without one, the groups that have processed it do so again. If neither
// is safe, the operator decides.
func (r *replay) chooseGroup(d *replayDestination, l dlq.Letter) (string, error) {
	owner, chosen := r.groups.OwnerOf(l), r.opts.group
	group := cmp.Or(chosen, owner)
	switch {
	case r.opts.allGroups:
		return "", nil
	case !d.readers.Has(group) && r.groups.Err != nil:
		return "", replayChoicef("cannot tell which groups read topic %q; run the command again, or add --all-groups", d.name)
	case !d.readers.Has(group) && chosen == "":
		return "", d.checkUntagged(owner, r.groups.ReadersOf(l.SourceTopic))
	case !d.readers.Has(group):
		return "", replayChoicef("--group %q is not known to read topic %q, so the record would be lost; the groups that read it are: %s", chosen, d.name, replayGroupList(d.readers.Except(chosen)))
	case owner != group && d.readers.Has(owner) && !r.opts.reassign:
		return "", replayChoicef("it is for group %q, which would pass over it; run the command without --group, or add --reassign if %q has replaced that group", owner, chosen)
	case d.policy == replayPolicyDelete:
		return group, nil
	}
	if others := d.readers.Except(group); len(others) > 0 || chosen != "" {
		return "", replayChoicef("a replay for one group needs the DESCRIBE_CONFIGS ACL on topic %q; grant it, or use --all-groups; the other groups are: %s", d.name, replayGroupList(others))
	}
	return "", nil
}

// checkUntagged fails if some reader of d has processed the record already, in its source.
func (d *replayDestination) checkUntagged(owner string, source dlq.Readers) error {
	const choices = "add --group with the one that needs the record, or --all-groups if each may process it again"
	ofSource := source.Except(owner)
	switch readers := slices.DeleteFunc(d.readers.Except(owner), func(name string) bool { return !slices.Contains(ofSource, name) }); {
	case owner != "" && len(readers) > 0:
		return replayChoicef("its group %q is not known to read topic %q, which is read by %s; %s", clipHeader(owner, letterCellBytes), d.name, replayGroupList(readers), choices)
	case len(readers) > 1:
		return replayChoicef("its headers do not show which group it is for, and topic %q is read by %s; %s", d.name, replayGroupList(readers), choices)
	}
	return nil
}

// announce says who gets the records, once for each destination and group.
func (r *replay) announce(d *replayDestination, group string) {
	if d.announced[group] {
		return
	}
	d.announced[group] = true
	switch others := d.readers.Except(group); {
	case group != "" && len(others) > 0:
		r.notef("Records for group %s go to %s, which is also read by %s. Up-to-date ktxn loops and sinks pass over them; any other client processes them too.", group, d.name, replayGroupList(others))
		if r.opts.group == "" && d.readers.IsIdle(group) {
			r.notef("Warning: group %s has no members, so the records wait until it runs again. A group that has replaced it gets them only with --group and --reassign.", group)
		}
	case group != "":
		r.notef("Records for group %s go to %s.", group, d.name)
	case len(others) > 0:
		r.notef("Records for every group go to %s, which is read by %s.", d.name, replayGroupList(others))
	case r.groups.MayBeHidden || r.opts.to != "":
		r.notef("Records for every group go to %s, which no group is known to read.", d.name)
	}
}

func replayGroupList(names []string) string {
	const limit = 100
	if len(names) > limit {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
	}
	return cmp.Or(strings.Join(names, ", "), "none")
}
