package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/share/claimlog"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

// passedRecords are the unfinished records that a share group has passed in a partition. Kafka has dropped
// them, or an operator has skipped them.
type passedRecords struct {
	Topic     string        `json:"topic"`
	Partition int32         `json:"partition"`
	Offsets   []offsetRange `json:"offsets"`
	// IsPartial means that later offsets may have such records too.
	IsPartial bool `json:"partial"`
}

type offsetRange struct {
	First int64 `json:"first"`
	Last  int64 `json:"last"`
}

// maxPassedRecords is how many records of a partition the command reads, since a skip can span a whole topic.
const maxPassedRecords = 10_000

// maxShownRanges limits the ranges of offsets in a line of text.
const maxShownRanges = 10

func (p passedRecords) String() string {
	shown := p.Offsets[:min(len(p.Offsets), maxShownRanges)]
	texts := make([]string, 0, len(shown))
	for _, r := range shown {
		text := strconv.FormatInt(r.First, 10)
		if r.Last > r.First {
			text += "-" + strconv.FormatInt(r.Last, 10)
		}
		texts = append(texts, text)
	}
	list := strings.Join(texts, ",")
	if p.IsPartial || len(p.Offsets) > maxShownRanges {
		list += " and more"
	}
	return fmt.Sprintf("offsets %s of partition %d of topic %q", list, p.Partition, p.Topic)
}

// readPassed fetches the gaps of a group's partitions, and returns those offsets that have a record.
func readPassed(ctx context.Context, c *cluster, group string, partitions []claimlog.PartitionStatus) ([]passedRecords, error) {
	reader, err := shareconsumer.New(c.nc, group) // it never polls, and so does not join
	if err != nil {
		return nil, err
	}
	defer func() { _ = reader.Close(ctx) }()
	ctx, cancel := withClaimLogTimeout(ctx)
	defer cancel()
	all := []passedRecords{}
	for _, p := range partitions {
		if len(p.Gaps) == 0 || p.Topic == "" {
			continue
		}
		found, err := door.Of(reader).RecordsIn(ctx, p.Topic, claimlog.Partition{TopicID: p.TopicID, Index: p.Partition}, p.Gaps, maxPassedRecords)
		if err != nil {
			return nil, fmt.Errorf("reading the offsets without a claim: %w", err)
		}
		passed := passedRecords{Topic: p.Topic, Partition: p.Partition}
		var count int64
		for _, r := range found {
			passed.Offsets = append(passed.Offsets, offsetRange(r))
			count += r.Last - r.First + 1
		}
		if count > 0 {
			passed.IsPartial = count >= maxPassedRecords && found[len(found)-1].Last < p.Gaps[len(p.Gaps)-1].Last
			all = append(all, passed)
		}
	}
	return all, nil
}

// passedChoice is one of the two commands that decide what becomes of passed records.
type passedChoice struct {
	verb, short, long string
	outcome           string // completes "The members will"
	mark              func(ctx context.Context, nc *netclient.Client, claimTopic, group, topic string, partitions ...int32) error
}

func (a *app) claimsSkipCommand() *cobra.Command {
	return a.passedCommand(passedChoice{
		verb:  "skip",
		short: "Confirm that a share group's offsets were moved forward",
		long: `Record that no member may deliver a record below the group's start offsets in
TOPIC, or in the given partitions of it. That includes the records that Kafka
has dropped. Stop the members and move the group's offsets first.`,
		outcome: "never deliver",
		mark:    shareconsumer.MarkSkipped,
	})
}

func (a *app) claimsRecoverCommand() *cobra.Command {
	return a.passedCommand(passedChoice{
		verb:  "recover",
		short: "Have a share group deliver the records that it has passed",
		long: `Record that nobody has meant to skip the unfinished records below the group's
start offsets in TOPIC, or in the given partitions of it. The members then start
again, and process those records or dead-letter them.`,
		outcome: "process or dead-letter",
		mark:    shareconsumer.MarkDropped,
	})
}

// passedDecision is the result of claims skip and claims recover.
type passedDecision struct {
	ClaimLog string          `json:"claim_log"`
	Group    string          `json:"group"`
	Records  []passedRecords `json:"records"`
	DryRun   bool            `json:"dry_run"`
}

func (a *app) passedCommand(choice passedChoice) *cobra.Command {
	var flags changeFlags
	cmd := &cobra.Command{Use: choice.verb + " GROUP TOPIC [PARTITION...]", Short: choice.short, Long: choice.long, Args: cobra.MinimumNArgs(2)}
	claimTopic := addClaimLogFlag(cmd)
	flags.addDryRun(cmd)
	flags.addYes(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var partitions []int32
		for _, arg := range args[2:] {
			index, err := strconv.ParseInt(arg, 10, 32)
			if err != nil || index < 0 {
				return exitf(exitUsage, "%q is not the number of a partition", arg)
			}
			partitions = append(partitions, int32(index))
		}
		decision := passedDecision{ClaimLog: *claimTopic, Group: args[0], DryRun: flags.dryRun}
		if err := a.decidePassed(cmd.Context(), choice, &decision, args[1], partitions, flags); err != nil {
			return err
		}
		return a.printPassedDecision(choice, decision)
	}
	return cmd
}

// decidePassed sets d.Records, and marks the partitions unless this is a dry run.
func (a *app) decidePassed(ctx context.Context, choice passedChoice, d *passedDecision, topic string, partitions []int32, flags changeFlags) error {
	c, log, err := a.inspectStoppedGroup(ctx, d.ClaimLog, d.Group)
	if err != nil {
		return err
	}
	selected := slices.DeleteFunc(log.Group.Partitions, func(p claimlog.PartitionStatus) bool {
		isNamed := len(partitions) == 0 || slices.Contains(partitions, p.Partition)
		return p.Topic != topic || !isNamed
	})
	if len(selected) == 0 {
		return fmt.Errorf("share group %q has no offsets in such a partition of topic %q", d.Group, topic)
	}
	d.Records, err = readPassed(ctx, c, d.Group, selected)
	if err != nil || flags.dryRun {
		return err
	}
	for _, passed := range d.Records {
		a.notef("Unfinished: %s", passed)
	}
	if err := a.confirm(ctx, flags, fmt.Sprintf("Have the members %s the records that the group has passed?", choice.outcome)); err != nil {
		return err
	}
	if err := requireStoppedShareGroup(ctx, c, d.Group); err != nil { // the prompt may have been open for long
		return err
	}
	ctx, cancel := withClaimLogTimeout(ctx)
	defer cancel()
	return choice.mark(ctx, c.nc, d.ClaimLog, d.Group, topic, partitions...)
}

func (a *app) printPassedDecision(choice passedChoice, d passedDecision) error {
	if a.format == formatJSON {
		return printJSON(a.stdout, d)
	}
	lines := []string{"The group has passed no unfinished record there."}
	if len(d.Records) > 0 {
		will := "will"
		if d.DryRun {
			will = "would"
		}
		lines = []string{fmt.Sprintf("The members of group %s %s %s:", escape(d.Group), will, choice.outcome)}
	}
	for _, passed := range d.Records {
		lines = append(lines, "  "+passed.String())
	}
	_, err := fmt.Fprintln(a.stdout, strings.Join(lines, "\n"))
	return err
}
