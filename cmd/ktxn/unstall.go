package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/share/abortstall"
)

// unstalling is the result of unstall.
type unstalling struct {
	Group  string            `json:"group"`
	Topic  string            `json:"topic"`
	Moves  []abortstall.Move `json:"moves"`
	DryRun bool              `json:"dry_run"`
}

func (a *app) unstallCommand() *cobra.Command {
	var flags changeFlags
	cmd := &cobra.Command{
		Use:   "unstall GROUP TOPIC",
		Short: "Move a share group past a long aborted transaction",
		Long: `Move each start offset that rests on an aborted record to the next committed
record. Kafka stalls a read_committed share group behind 2,000 aborted records
in a row. Stop the group's members first. No committed record is skipped.`,
		Args: cobra.ExactArgs(2),
	}
	partitions := cmd.Flags().Int32Slice("partition", nil, "only this partition; may be repeated")
	flags.addDryRun(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		result := unstalling{Group: args[0], Topic: args[1], Moves: []abortstall.Move{}, DryRun: flags.dryRun}
		if err := a.unstall(cmd.Context(), &result, *partitions); err != nil {
			return err
		}
		return a.printUnstalling(result)
	}
	return cmd
}

func (a *app) unstall(ctx context.Context, u *unstalling, partitions []int32) error {
	if !request.IsValidTopic(u.Topic) {
		return exitf(exitUsage, "%q is not a valid topic name", u.Topic)
	}
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	if err := requireEmptyShareGroup(ctx, c, u.Group); err != nil {
		return err
	}
	moves, err := abortstall.Plan(ctx, door.Of(c.nc), u.Group, u.Topic, partitions)
	u.Moves = append(u.Moves, moves...)
	if err != nil || u.DryRun || len(moves) == 0 {
		return err
	}
	return abortstall.Skip(ctx, door.Of(c.nc), u.Group, u.Topic, moves)
}

// requireEmptyShareGroup fails unless a group exists and has no members. A move would create a misspelled group.
func requireEmptyShareGroup(ctx context.Context, c *cluster, group string) error {
	n, err := countShareMembers(ctx, c, group)
	if n > 0 {
		return fmt.Errorf("share group %q still has members (%d); stop them first, or wait for the session of a killed one to time out", group, n)
	}
	return err
}

func (a *app) printUnstalling(u unstalling) error {
	if a.format == formatJSON {
		return printJSON(a.stdout, u)
	}
	verb := "Moved"
	if u.DryRun {
		verb = "Would move"
	}
	var text strings.Builder
	for _, m := range u.Moves {
		fmt.Fprintf(&text, "%s partition %d from offset %d to %d.\n", verb, m.Partition, m.From, m.To)
	}
	if len(u.Moves) == 0 {
		text.WriteString("No start offset rests on an aborted record, so nothing was changed.\n")
	}
	_, err := fmt.Fprint(a.stdout, text.String())
	return err
}
