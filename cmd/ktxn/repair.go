package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/hanging"
)

const repairSearchTime = 2 * time.Minute

type repairFlags struct {
	changeFlags
	group           string
	partition       int32
	offset          int64
	commit, abort   bool
	producerStopped bool
}

// The results of a repair. Scripts rely on them.
const (
	repairDone     = "repaired"
	repairPlanned  = "would_repair"
	repairEnded    = "already_ended"
	repairUnproven = "unproven"
	repairRejected = "rejected"
	repairFailed   = "failed"
)

type repairRow struct {
	Topic           string          `json:"topic"`
	Partition       int32           `json:"partition"`
	Offset          int64           `json:"offset"`
	TransactionalID string          `json:"transactional_id,omitempty"`
	ProducerID      int64           `json:"producer_id"`
	ProducerEpoch   int16           `json:"producer_epoch"`
	Outcome         hanging.Outcome `json:"outcome,omitempty"`
	Result          string          `json:"result"`
	Detail          string          `json:"detail"`

	finding *hanging.Finding
}

func (a *app) repairCommand() *cobra.Command {
	var flags repairFlags
	cmd := &cobra.Command{
		Use:   "repair [TOPIC...]",
		Short: "Write the markers that Kafka has lost",
		Long: `Write the missing marker of each hanging transaction whose outcome is proven.
For any other, name it with --partition and --offset, and add --commit or
--abort. A marker cannot be undone.

It examines what ktxn hanging does, so a topic includes its groups' offsets. It
never ends a transaction that its coordinator has open, and is safe to rerun. It
needs the ALTER ACL on the cluster.

The exit code is 5 if an outcome is not proven, 4 if another transaction still
holds the partition, and 1 if a repair is rejected or fails.`,
		Example:           "  ktxn repair --dry-run\n  ktxn repair --group billing\n  ktxn repair orders --partition 3 --offset 1200 --abort",
		Args:              validTopicNames,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, topics []string) error {
			scope, err := flags.scope(cmd, topics)
			if err != nil {
				return err
			}
			return a.repair(cmd.Context(), scope, flags)
		},
	}
	cmd.Flags().StringVar(&flags.group, "group", "", "repair this `group`'s offsets and the topics that it reads")
	cmd.Flags().Int32Var(&flags.partition, "partition", 0, "only this `partition` of the topic")
	cmd.Flags().Int64Var(&flags.offset, "offset", 0, "only the transaction that begins at this `offset` of the partition")
	cmd.Flags().BoolVar(&flags.commit, "commit", false, "write a commit marker, which makes the records visible")
	cmd.Flags().BoolVar(&flags.abort, "abort", false, "write an abort marker, which discards the records")
	cmd.Flags().BoolVar(&flags.producerStopped, "producer-stopped", false, "confirm that the producer is not running; needed before transaction version 2")
	flags.addDryRun(cmd)
	flags.addYes(cmd)
	return cmd
}

func (f *repairFlags) scope(cmd *cobra.Command, topics []string) (hanging.Scope, error) {
	scope := hanging.Scope{Topics: topics, Group: f.group, OlderThan: defaultHangingAge, SearchFor: repairSearchTime}
	if cmd.Flags().Changed("partition") {
		scope.Partition = &f.partition
	}
	if cmd.Flags().Changed("offset") {
		scope.Offset = &f.offset
		scope.OlderThan = 0
	}
	switch {
	case f.commit && f.abort:
		return scope, exitf(exitUsage, "give either --commit or --abort")
	case f.partition < 0 || f.offset < 0:
		return scope, exitf(exitUsage, "--partition and --offset must not be negative")
	case scope.Partition != nil && (len(topics) != 1 || f.group != ""):
		return scope, exitf(exitUsage, "--partition needs exactly one topic, and no --group")
	case scope.Offset != nil && scope.Partition == nil:
		return scope, exitf(exitUsage, "--offset needs --partition")
	case (f.commit || f.abort || f.producerStopped) && scope.Offset == nil:
		return scope, exitf(exitUsage, "--commit, --abort and --producer-stopped apply to one transaction; add the --partition and --offset that ktxn hanging prints")
	}
	return scope, rejectEmptyFlags(cmd, "group")
}

// plan decides whether a finding can be repaired, and with which marker. The row is what a dry run prints.
func (f *repairFlags) plan(found *hanging.Finding) *repairRow {
	row := &repairRow{
		Topic: found.Topic, Partition: found.Index, Offset: found.Offset, ProducerID: found.ProducerID, ProducerEpoch: found.Epoch,
		Outcome: found.Outcome, Result: repairPlanned, Detail: found.Evidence, finding: found,
	}
	if found.Owner != nil {
		row.TransactionalID = found.Owner.ID
	}
	var given hanging.Outcome
	if f.commit {
		given = hanging.Commit
	} else if f.abort {
		given = hanging.Abort
	}
	switch obstacle := found.Obstacle(f.producerStopped); {
	case obstacle != nil:
		row.Result, row.Detail = repairRejected, obstacle.Error()
	case found.Outcome == "" && given == "":
		row.Result = repairUnproven
	case found.Outcome == "":
		row.Outcome, row.Detail = given, "as requested, without proof: "+found.Evidence
	case given != "" && given != found.Outcome:
		row.Result, row.Detail = repairRejected, fmt.Sprintf("--%s contradicts the evidence: %s", given, found.Evidence)
	}
	return row
}

func (a *app) repair(ctx context.Context, scope hanging.Scope, flags repairFlags) error {
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	target := hanging.New(c.nc, c.kgo)
	report, err := target.Scan(ctx, scope)
	if err != nil {
		return err
	}
	for _, gap := range report.Gaps {
		a.noteGap(gap)
	}
	var rows, planned []*repairRow
	for _, found := range report.Findings {
		row := flags.plan(found)
		rows = append(rows, row)
		if row.Result == repairPlanned && !flags.dryRun {
			planned = append(planned, row)
		}
	}
	if err := a.confirmRepair(ctx, flags.changeFlags, planned); err != nil {
		return err
	}
	for _, row := range planned {
		err := target.Repair(ctx, row.finding, row.Outcome, flags.producerStopped)
		switch {
		case err == nil:
			row.Result = repairDone
		case errors.Is(err, hanging.ErrEnded):
			row.Outcome = ""
			row.Result, row.Detail = repairEnded, err.Error()
		default:
			row.Result, row.Detail = repairFailed, err.Error()
		}
	}
	switch {
	case len(rows) > 0:
		err = printTable(a, rows, []string{"TOPIC", "PARTITION", "OFFSET", "OUTCOME", "RESULT", "DETAIL"}, func(r *repairRow) []string {
			return []string{r.Topic, strconv.Itoa(int(r.Partition)), strconv.FormatInt(r.Offset, 10), cmp.Or(string(r.Outcome), "-"), r.Result, r.Detail}
		})
	case len(report.Gaps) > 0:
	case scope.Offset != nil:
		a.notef("Nothing to repair: no open transaction begins at offset %d.", *scope.Offset)
	default:
		a.noteExamined(scope, report)
		a.notef("Nothing to repair in the %s examined.", countOf(report.Examined.Partitions, "partition"))
	}
	if err == nil {
		err = a.repairError(rows, report.Gaps)
	}
	if err == nil && !flags.dryRun && (len(planned) > 0 || scope.Offset != nil) {
		err = a.verifyFree(ctx, target, scope)
	}
	return err
}

func (a *app) confirmRepair(ctx context.Context, flags changeFlags, planned []*repairRow) error {
	if len(planned) == 0 || flags.yes {
		return nil
	}
	for _, row := range planned {
		marker := fmt.Sprintf("%s at offset %d (producer ID %d, epoch %d): %s", row.finding.Partition, row.Offset, row.ProducerID, row.ProducerEpoch, row.Detail)
		fmt.Fprint(a.stderr, a.pageOf(a.stderr).paragraph("  "+string(row.Outcome)+" ", marker))
	}
	return a.confirm(ctx, flags, fmt.Sprintf("Write %s? This cannot be undone.", countOf(len(planned), "marker")))
}

// repairError prints the choices for each unproven outcome. It returns an error if a transaction could not be
// repaired, or if the scan has gaps.
func (a *app) repairError(rows []*repairRow, gaps []hanging.Gap) error {
	unproven := slices.DeleteFunc(slices.Clone(rows), func(r *repairRow) bool { return r.Result != repairUnproven })
	for _, row := range unproven {
		a.notef("For %s at offset %d, check the application's records:", row.finding.Partition, row.Offset)
		fmt.Fprint(a.stderr, hangingChoicesText(cmp.Or(a.pageOf(a.stderr), hangingPage), a.repairChoices(row.finding)))
	}
	left := slices.DeleteFunc(slices.Clone(rows), func(r *repairRow) bool { return r.Result != repairRejected && r.Result != repairFailed })
	switch {
	case len(left) > 0:
		return fmt.Errorf("%s not repaired", countOf(len(left)+len(unproven), "transaction"))
	case len(unproven) > 0:
		return exitf(exitUnknown, "%s not repaired, because the outcome is not proven", countOf(len(unproven), "transaction"))
	case len(gaps) > 0:
		return errors.New("the scan is incomplete")
	}
	return nil
}

// verifyFree scans again after a repair, and fails if another transaction still holds back consumers.
func (a *app) verifyFree(ctx context.Context, target *hanging.Cluster, scope hanging.Scope) error {
	scope.Offset = nil
	scope.OlderThan = defaultHangingAge
	scope.SearchFor = 0
	report, err := target.Scan(ctx, scope)
	if err != nil {
		return fmt.Errorf("verifying that consumers can continue: %w", err)
	}
	for _, gap := range report.Gaps {
		a.noteGap(gap)
	}
	for _, f := range report.Findings {
		a.notef("Still held: %s at offset %d, by producer ID %d", f.Partition, f.Offset, f.ProducerID)
	}
	switch {
	case len(report.Findings) > 0:
		return &remedyError{exitf(exitFound, "another transaction still holds back consumers; examine it with"), a.suggestHanging(scope.Group, scope.Topics...)}
	case len(report.Gaps) > 0:
		return errors.New("cannot verify that consumers can continue")
	}
	a.noteExamined(scope, report)
	a.notef("Verified: nothing hangs in the %s examined.", countOf(report.Examined.Partitions, "partition"))
	return nil
}
