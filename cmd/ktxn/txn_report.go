package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/ktxn/ktxn/txnsession"
)

// endReport is a line of the commit and abort commands.
type endReport struct {
	Line            int                    `json:"line,omitzero"`
	TransactionalID string                 `json:"transactional_id"`
	ProducerID      *int64                 `json:"producer_id,omitzero"`
	ProducerEpoch   *int16                 `json:"producer_epoch,omitzero"`
	Result          endResult              `json:"result"`
	Detail          string                 `json:"detail,omitzero"`
	Prepared        txnsession.PreparedTxn `json:"prepared,omitzero"`
}

func (r txnRow) report(wanted endResult) endReport {
	report := endReport{Line: r.line, TransactionalID: r.txn.TransactionalID, Result: r.result, Detail: r.detail}
	if !r.onlyID {
		report.ProducerID = &r.txn.ProducerID
		report.ProducerEpoch = &r.txn.ProducerEpoch
		report.Prepared = r.txn
	}
	switch {
	case r.result == resultPending && wanted == resultCommitted:
		report.Result = "would commit"
	case r.result == resultPending:
		report.Result = "would abort"
	case r.result == resultAborted && wanted == resultCommitted && r.txn.Spans != "":
		report.Detail += "; unless it was redone before, use 'ktxn redo'"
	case r.result == resultNotFound:
		if _, err := os.Stat(r.txn.TransactionalID); err == nil {
			report.Detail += "; to read a file, use --file"
		}
	}
	return report
}

func (r endReport) cells() []string {
	cells := []string{r.TransactionalID, "-", "-", string(r.Result), cmp.Or(r.Detail, "-")}
	if r.ProducerID != nil {
		cells[1], cells[2] = strconv.FormatInt(*r.ProducerID, 10), strconv.Itoa(int(*r.ProducerEpoch))
	}
	return cells
}

func (a *app) printEndReports(rows *txnStore, wanted endResult) error {
	reports := func(yield func(endReport) bool) {
		rows.all(func(_ int, row txnRow) bool { return yield(row.report(wanted)) })
	}
	return printTableSeq(a, reports, []string{"TRANSACTIONAL ID", "PRODUCER ID", "EPOCH", "RESULT", "DETAIL"}, endReport.cells)
}

// printEndResults prints the rows and a summary, which is returned as an error unless all have succeeded.
func (a *app) printEndResults(rows *txnStore, wanted endResult) error {
	err := a.printEndReports(rows, wanted)
	counts := make(map[endResult]int)
	failed := false
	for _, row := range rows.all {
		counts[row.report(wanted).Result]++
		hadNothingToAbort := row.result == resultNotOpen && wanted == resultAborted
		succeeded := row.result == wanted || row.result == resultPending || hadNothingToAbort
		failed = failed || !succeeded
	}
	parts := make([]string, 0, len(counts))
	for result, n := range counts {
		parts = append(parts, fmt.Sprintf("%s: %d", result, n))
	}
	slices.Sort(parts)
	summary := strings.Join(parts, ", ")
	switch {
	case err != nil:
		return fmt.Errorf("cannot print the results (%s): %w", summary, err)
	case counts[resultUnknown] > 0:
		return &exitError{exitUnknown, errors.New(summary)}
	case failed:
		return errors.New(summary)
	case rows.count == 0:
		summary = "no transactions"
	}
	a.notef("%s", summary)
	return nil
}
