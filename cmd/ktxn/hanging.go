package main

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/hanging"
)

const (
	// defaultHangingAge is Kafka's default transaction timeout, and above a loop's.
	defaultHangingAge = time.Minute
	// hangingSearchTime keeps a diagnosis quick. A repair searches longer.
	hangingSearchTime = 20 * time.Second
	// hangingPage applies in a pipe, since the findings are prose for a pager or a ticket.
	hangingPage page = 80
)

// hangingRow is a finding in JSON.
type hangingRow struct {
	Cause           hanging.Cause   `json:"cause"`
	Topic           string          `json:"topic"`
	Partition       int32           `json:"partition"`
	Offset          int64           `json:"offset"`
	Group           string          `json:"group,omitempty"`
	Since           time.Time       `json:"since"`
	TransactionalID string          `json:"transactional_id,omitempty"`
	ProducerID      int64           `json:"producer_id"`
	ProducerEpoch   int16           `json:"producer_epoch"`
	Detail          string          `json:"detail"`
	Outcome         hanging.Outcome `json:"outcome,omitempty"`
	Evidence        string          `json:"evidence,omitempty"`
	Fix             string          `json:"fix,omitempty"`
	Choices         []hangingChoice `json:"choices,omitempty"`
}

// hangingGapRow is a gap in JSON.
type hangingGapRow struct {
	Cause      string  `json:"cause"`
	Topic      string  `json:"topic,omitempty"`
	Partitions []int32 `json:"partitions,omitempty"`
	Detail     string  `json:"detail"`
}

func (a *app) hangingCommand() *cobra.Command {
	scope := hanging.Scope{SearchFor: hangingSearchTime}
	cmd := &cobra.Command{
		Use:   "hanging [TOPIC...]",
		Short: "Find what holds back read_committed consumers or a group",
		Long: `Find the transactions that hold back read_committed consumers or a group's
offsets. It examines the named topics and the offsets of their groups, or one
--group and its topics, or else the whole cluster. It changes nothing.

A command labeled "fix" is safe to paste. If the outcome is not proven, there is
a command to commit and one to abort, each with a condition for you to check.

The exit code is 4 if there are findings, and otherwise 1 if something could not
be examined.`,
		Example:           "  ktxn hanging\n  ktxn hanging orders --older-than 10s\n  ktxn hanging --group billing",
		Args:              validTopicNames,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, topics []string) error {
			if err := rejectEmptyFlags(cmd, "group"); err != nil {
				return err
			}
			scope.Topics = topics
			if scope.OlderThan < 0 {
				return exitf(exitUsage, "--older-than must not be negative")
			}
			c, err := a.connect(cmd.Context())
			if err != nil {
				return err
			}
			report, err := hanging.New(c.nc, c.kgo).Scan(cmd.Context(), scope)
			if err != nil {
				return err
			}
			return a.printHanging(scope, report)
		},
	}
	cmd.Flags().StringVar(&scope.Group, "group", "", "examine this `group`'s offsets and the topics that it reads")
	cmd.Flags().DurationVar(&scope.OlderThan, "older-than", defaultHangingAge, "omit open transactions that are younger; a missing marker is reported at any age")
	return cmd
}

func (a *app) printHanging(scope hanging.Scope, report hanging.Report) error {
	rows := make([]hangingRow, 0, len(report.Findings))
	for _, f := range report.Findings {
		row := hangingRow{
			Cause: f.Cause, Topic: f.Topic, Partition: f.Index, Offset: f.Offset, Group: f.Group, Since: f.Since().UTC(),
			ProducerID: f.ProducerID, ProducerEpoch: f.Epoch, Detail: f.Why(), Outcome: f.Outcome, Evidence: f.Evidence,
		}
		row.Fix, row.Choices = a.hangingRemedy(f, report.TransactionVersion)
		if f.Owner != nil {
			row.TransactionalID = f.Owner.ID
		}
		rows = append(rows, row)
	}
	if a.format == formatJSON {
		if err := printTable(a, rows, nil, nil); err != nil {
			return err
		}
	} else if _, err := fmt.Fprint(a.stdout, hangingText(cmp.Or(a.pageOf(a.stdout), hangingPage), rows)); err != nil {
		return err
	}
	if err := a.printGaps(report.Gaps); err != nil {
		return err
	}
	a.noteExamined(scope, report)
	examined := countOf(report.Examined.Partitions, "partition")
	switch {
	case len(rows) > 0:
		return exitf(exitFound, "%s in the %s examined", countOf(len(rows), "finding"), examined)
	case len(report.Gaps) > 0 && report.Examined.Partitions == 0:
		return errors.New("the scan is incomplete: no partition was examined")
	case len(report.Gaps) > 0:
		return fmt.Errorf("the scan is incomplete, with no findings in the %s examined", examined)
	}
	a.notef("Nothing hangs in the %s examined.", examined)
	return nil
}

func (a *app) printGaps(gaps []hanging.Gap) error {
	for _, gap := range gaps {
		if a.format == formatJSON {
			if err := printJSON(a.stdout, hangingGapRow{"not_examined", gap.Topic, gap.Partitions, gap.Reason}); err != nil {
				return err
			}
			continue
		}
		a.noteGap(gap)
	}
	return nil
}
