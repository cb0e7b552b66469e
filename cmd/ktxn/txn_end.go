package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"time"

	"github.com/schollz/progressbar/v3"
	"github.com/spf13/cobra"

	"github.com/ktxn/ktxn/txnsession"
)

const txnRowsHelp = `Each line of the file is a PreparedTxn text, or a transactional ID, producer ID
and epoch separated by commas, semicolons, tabs or spaces. The output of
'ktxn list --state ongoing' is read too, and is most exact with -o json.

Nothing is sent unless every line is valid. It is safe to rerun the same file.
The exit code is 5 if an outcome is unknown, and otherwise 1 if a transaction
has not ended as requested.`

func (a *app) commitCommand() *cobra.Command {
	var flags changeFlags
	cmd := &cobra.Command{
		Use:   "commit [FILE|PREPARED]",
		Short: "Commit prepared transactions",
		Long: `Commit the prepared transactions in a file, or on stdin if FILE is - or missing.

A text from describe, list or hanging does not show that the writer has
finished, so committing it may publish part of the writer's work. As an argument
it needs a confirmation or --yes. In a file or on stdin, it needs --yes.

` + txnRowsHelp,
		Example: "  ktxn commit --dry-run prepared.txt\n  echo orders-0 4711 3 | ktxn commit",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case len(args) == 0 && isTerminal(a.stdin):
				return exitf(exitUsage, "name a file, or - to read stdin")
			case len(args) == 0:
				return a.commitFile(cmd.Context(), "-", flags)
			case isPreparedText(args[0]):
				return a.commitText(cmd.Context(), args[0], flags)
			}
			return a.commitFile(cmd.Context(), args[0], flags)
		},
	}
	flags.addDryRun(cmd)
	flags.addYes(cmd)
	return cmd
}

func (a *app) commitFile(ctx context.Context, path string, flags changeFlags) error {
	rows, err := a.readTxnRows(ctx, path)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w; commit takes a file or a PreparedTxn text, not a transactional ID", err)
	}
	if err != nil {
		return err
	}
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	if unprepared := c.countUnpreparedTxns(ctx, rows); unprepared > 0 {
		a.warnOfUnpreparedTxns(unprepared, rows.count)
		if !flags.yes && !flags.dryRun {
			return exitf(exitUsage, "add --yes if those writers have finished; nothing was changed")
		}
	}
	return a.endTxns(ctx, rows, resultCommitted, flags, nil)
}

func (a *app) commitText(ctx context.Context, text string, flags changeFlags) error {
	txn, err := parsePreparedText(text)
	if err != nil {
		return &exitError{exitUsage, err}
	}
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	var prompt txnPrompt
	switch {
	case !c.isUnpreparedTxn(ctx, txn):
	case flags.dryRun:
		a.warnOfUnpreparedTxns(1, 1)
	default:
		prompt = a.confirmCommit
	}
	return a.endTxns(ctx, txnStoreOf([]txnRow{{txn: txn}}), resultCommitted, flags, prompt)
}

func (a *app) abortCommand() *cobra.Command {
	var flags changeFlags
	var file, prefix string
	cmd := &cobra.Command{
		Use:   "abort [ID|PREPARED... | --prefix TEXT | --file FILE]",
		Short: "Abort open transactions",
		Long: `Abort open transactions, which discards their records and offsets. An ID or
prefix stands for the transactions that are open now. Without any of them, the
rows are read from stdin.

` + txnRowsHelp,
		Example:           "  ktxn abort orders-0\n  ktxn abort --prefix billing/ --dry-run\n  ktxn abort --file prepared.txt --yes",
		ValidArgsFunction: a.completeTxnIDs(stateOngoing),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			byArgs := len(args) > 0
			byPrefix := cmd.Flags().Changed("prefix")
			byFile := cmd.Flags().Changed("file")
			hasSeveralSources := (byArgs && byPrefix) || (byArgs && byFile) || (byPrefix && byFile)
			hasNoSource := !byArgs && !byPrefix && !byFile
			var rows *txnStore
			switch {
			case hasSeveralSources, hasNoSource && isTerminal(a.stdin):
				return exitf(exitUsage, "give either transactional IDs, --prefix or --file")
			case byArgs:
				var named []txnRow
				named, err = txnRowsOfArgs(args)
				rows = txnStoreOf(named)
			case byPrefix && prefix == "":
				return exitf(exitUsage, "--prefix is empty, which would match every transaction")
			case byPrefix:
				rows, err = a.openTxnRows(cmd.Context(), prefix)
			case byFile && file != "-":
				rows, err = a.readTxnRows(cmd.Context(), file)
			case !flags.yes && !flags.dryRun:
				return exitf(exitUsage, "the rows are on stdin, so abort cannot prompt for confirmation; add --yes or --dry-run")
			default:
				rows, err = a.readTxnRows(cmd.Context(), "-")
			}
			if err != nil {
				return err
			}
			return a.endTxns(cmd.Context(), rows, resultAborted, flags, a.confirmAbort)
		},
	}
	cmd.Flags().StringVarP(&file, "file", "f", "", "abort the transactions in this `file`, or on stdin if it is -")
	cmd.Flags().StringVar(&prefix, "prefix", "", "abort the open transactions whose IDs begin with this `text`")
	flags.addDryRun(cmd)
	flags.addYes(cmd)
	return cmd
}

// openTxnRows returns a row for each open transaction whose transactional ID begins with prefix.
func (a *app) openTxnRows(ctx context.Context, prefix string) (*txnStore, error) {
	c, err := a.connect(ctx)
	if err != nil {
		return nil, err
	}
	committer, err := txnsession.NewCommitter(c.nc)
	if err != nil {
		return nil, err
	}
	open, err := committer.Leftovers(ctx, prefix)
	if err != nil {
		return nil, fmt.Errorf("cannot list the open transactions: %s", txnErrorText(err))
	}
	rows := make([]txnRow, len(open))
	for i, l := range open {
		l.TransactionVersion = observedTxnVersion(l.TransactionVersion, txnHasOnlyOffsets(l.Partitions))
		rows[i].txn = l.PreparedTxn
	}
	return txnStoreOf(rows), nil
}

// endTxns commits or aborts the transactions, and prints a result for each row. prompt may be nil.
func (a *app) endTxns(ctx context.Context, rows *txnStore, wanted endResult, flags changeFlags, prompt txnPrompt) error {
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	if err := c.checkRowsAreUnique(ctx, rows); err != nil {
		return err
	}
	batch := endBatch{c, wanted}
	// Under TV2, the abort of a transaction that has not begun would bump the writer's epoch.
	if flags.dryRun || wanted == resultAborted || prompt != nil {
		a.updateTxns(ctx, "checking", rows, batch.lookUp)
	}
	if !flags.dryRun && rows.pending > 0 {
		if prompt != nil && !flags.yes && ctx.Err() == nil {
			if err := prompt(ctx, flags, rows); err != nil {
				return err
			}
		}
		a.updateTxns(ctx, "ending", rows, batch.end)
	}
	return a.printEndResults(rows, wanted)
}

// updateTxns passes the pending rows to work, a chunk at a time. Once ctx is done, the rest are not tried.
func (a *app) updateTxns(ctx context.Context, label string, rows *txnStore, work func(context.Context, []*txnRow, func())) {
	a.withProgress(label, rows.pending, func(step func()) {
		rows.update(func(pending []*txnRow) {
			if ctx.Err() == nil {
				work(ctx, pending, step)
				return
			}
			for _, row := range pending {
				row.result, row.detail = resultNotTried, txnErrorText(context.Cause(ctx))
			}
		})
	})
}

// checkRowsAreUnique rejects a row that could name a later transaction of its ID too.
func (c *cluster) checkRowsAreUnique(ctx context.Context, rows *txnStore) error {
	version, err := c.nc.TransactionVersion(ctx)
	if err != nil || version >= 2 {
		return err
	}
	for _, row := range rows.all {
		if p := row.txn; !row.onlyID && !p.Empty && p.StartMillis == 0 {
			where := strconv.Quote(p.TransactionalID)
			if row.line > 0 {
				where = fmt.Sprintf("line %d", row.line)
			}
			return exitf(exitUsage, "%s: with transaction.version %d, a producer ID and epoch could name a later transaction too; "+
				"use the PreparedTxn text that 'ktxn describe' or 'ktxn list -o json' prints; nothing was changed", where, version)
		}
	}
	return nil
}

// withProgress runs work, which calls step after each of total items, from any goroutine.
func (a *app) withProgress(label string, total int, work func(step func())) {
	if total < 2 || !isTerminal(a.stderr) {
		work(func() {})
		return
	}
	bar := progressbar.NewOptions(total, progressbar.OptionSetWriter(a.stderr), progressbar.OptionSetDescription(label),
		progressbar.OptionShowCount(), progressbar.OptionSetWidth(30), progressbar.OptionThrottle(100*time.Millisecond), progressbar.OptionClearOnFinish())
	work(func() { _ = bar.Add(1) })
	_ = bar.Finish() // a broken terminal must not hide the results
}
