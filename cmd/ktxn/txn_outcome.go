package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/txnsession"
)

// outcomeReport is a line of the outcome command.
type outcomeReport struct {
	TransactionalID string `json:"transactional_id"`
	Outcome         string `json:"outcome"`
	Source          string `json:"source"`
	Evidence        string `json:"evidence"`
}

func (a *app) outcomeCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "outcome ID|PREPARED...",
		Short: "Report whether a transaction is committed, aborted or open",
		Long: `Report whether a transaction is committed, aborted or open, with the evidence.

An ID stands for its latest transaction. A PreparedTxn text names one
transaction, whose marker may prove the outcome after the coordinator has
forgotten it. The exit code is 5 if an outcome is unknown.`,
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: a.completeTxnIDs(),
		RunE: func(cmd *cobra.Command, args []string) error {
			rows, err := txnRowsOfArgs(args)
			if err != nil {
				return err
			}
			c, err := a.connect(cmd.Context())
			if err != nil {
				return err
			}
			return a.printOutcomes(cmd.Context(), c, rows)
		},
	}
}

func (a *app) printOutcomes(ctx context.Context, c *cluster, rows []txnRow) error {
	reports := make([]outcomeReport, 0, len(rows))
	unknown := 0
	for _, row := range rows {
		var out txnsession.Outcome
		var err error
		if row.onlyID {
			out, err = c.latestOutcome(ctx, row.txn.TransactionalID)
		} else {
			out, err = c.outcomeOf(ctx, row.txn)
		}
		if err != nil {
			out = unknownOutcome(txnErrorText(err))
		}
		r := outcomeReport{row.txn.TransactionalID, out.Verdict.String(), out.Evidence.Source, txnEvidenceText(out.Evidence)}
		switch out.Verdict {
		case txnsession.Nothing:
			r.Outcome = "empty"
		case txnsession.Unknown:
			unknown++
		}
		reports = append(reports, r)
	}
	err := printTable(a, reports, []string{"TRANSACTIONAL ID", "OUTCOME", "EVIDENCE"}, func(r outcomeReport) []string {
		return []string{r.TransactionalID, r.Outcome, r.Evidence}
	})
	if err == nil && unknown > 0 {
		return exitf(exitUnknown, "outcome unknown for %d of %d", unknown, len(rows))
	}
	return err
}

func unknownOutcome(why string) txnsession.Outcome {
	return txnsession.Outcome{Evidence: txnsession.Evidence{Source: "none", Text: why}}
}

// latestOutcome returns the outcome of the latest transaction of an ID.
func (c *cluster) latestOutcome(ctx context.Context, id string) (txnsession.Outcome, error) {
	t, err := c.describeTxn(ctx, id)
	out := txnsession.Outcome{Evidence: txnsession.Evidence{Source: "describe", Text: t.stateText()}}
	switch {
	case errors.Is(err, kerr.TransactionalIDNotFound):
		return unknownOutcome(unknownIDText), nil
	case err != nil:
		return txnsession.Outcome{}, err
	case t.state().IsOngoing(), t.state().IsFencing():
		out.Verdict = txnsession.Open
	case t.state().IsCommit():
		out.Verdict = txnsession.Committed
	case t.state().IsAbort():
		out.Verdict = txnsession.Aborted
	default:
		return unknownOutcome(t.stateText() + ", and keeps no earlier outcome; a PreparedTxn text may still lead to the marker"), nil
	}
	return out, nil
}

// isObserved reports whether p comes from a coordinator's description instead of from Prepare.
// Its writer may still be at work, and may be any client.
func isObserved(p txnsession.PreparedTxn) bool { return p.StartMillis > 0 && p.Witness.Topic == "" }

// outcomeOf returns the outcome of one transaction.
func (c *cluster) outcomeOf(ctx context.Context, p txnsession.PreparedTxn) (txnsession.Outcome, error) {
	s, err := txnsession.ResumePrepared(c.nc, p)
	if err != nil {
		return txnsession.Outcome{}, err
	}
	defer s.Close(ctx)
	return s.Outcome(ctx)
}

func txnEvidenceText(ev txnsession.Evidence) string {
	if ev.Source == "marker" {
		return fmt.Sprintf("%s (%s:%d, offset %d)", ev.Text, ev.Topic, ev.Partition, ev.Offset)
	}
	if strings.Contains(ev.Text, kerr.TransactionalIDNotFound.Message) {
		return ev.Text + "; the ID has expired or is misspelled"
	}
	return ev.Text
}

// txnErrorText returns the cause of an error, without the advice that is meant for a program.
func txnErrorText(err error) string {
	if e, ok := errors.AsType[*txnsession.Error](err); ok && e.Err != nil {
		err = e.Err
	}
	return strings.ReplaceAll(err.Error(), "\n", "; ")
}
