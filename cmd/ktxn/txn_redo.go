package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// redoFlags describe the new transaction.
type redoFlags struct {
	id      string
	timeout time.Duration
}

// redoReport is the output of the redo command.
type redoReport struct {
	Aborted  txnsession.PreparedTxn `json:"aborted"`
	Prepared txnsession.PreparedTxn `json:"prepared"`
}

func (a *app) redoCommand() *cobra.Command {
	var flags redoFlags
	cmd := &cobra.Command{
		Use:   "redo [FILE|PREPARED]",
		Short: "Write the records of an aborted transaction again",
		Long: `Copy the records of an aborted transaction from Kafka's log into a new
transaction, prepare that, and print its PreparedTxn text. Give one text, as an
argument, in a file, or on stdin if FILE is - or missing.

Nothing is committed. If a program has saved the old text, first replace it
with the new one, unless it has changed. Then pass the new text to
'ktxn commit'. Committing two copies would write the records twice.`,
		Example: "  ktxn redo aborted.txt > redone.txt && ktxn commit redone.txt",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if flags.timeout < time.Second {
				return exitf(exitUsage, "--transaction-timeout must be at least 1s")
			}
			aborted, err := a.readOneTxn(cmd.Context(), args)
			if err != nil {
				return err
			}
			return a.redo(cmd.Context(), aborted, flags)
		},
	}
	cmd.Flags().StringVar(&flags.id, "id", "", "the transactional `ID` of the copy, which no running program may use (default the old ID, followed by -redo- and a hash)")
	cmd.Flags().DurationVar(&flags.timeout, "transaction-timeout", 10*time.Minute, "how long the copy may stay uncommitted")
	return cmd
}

// readOneTxn returns the transaction in the argument, in the file that it names, or on stdin.
func (a *app) readOneTxn(ctx context.Context, args []string) (txn txnsession.PreparedTxn, _ error) {
	path := "-"
	switch {
	case len(args) == 0 && isTerminal(a.stdin):
		return txn, exitf(exitUsage, "give a PreparedTxn text, a file, or - to read stdin")
	case len(args) == 0:
	case isPreparedText(args[0]):
		rows, err := txnRowsOfArgs(args)
		if err != nil {
			return txn, err
		}
		return rows[0].txn, nil
	default:
		path = args[0]
	}
	rows, err := a.readTxnRows(ctx, path)
	if err != nil {
		return txn, err
	}
	if rows.count != 1 {
		return txn, exitf(exitUsage, "the input has %d transactions, but redo takes exactly one; nothing was changed", rows.count)
	}
	for _, row := range rows.all {
		txn = row.txn
	}
	return txn, nil
}

func (a *app) redo(ctx context.Context, aborted txnsession.PreparedTxn, flags redoFlags) error {
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	id, err := c.chooseRedoID(ctx, aborted, flags.id)
	if err != nil {
		return err
	}
	redone, err := c.prepareCopy(ctx, aborted, id, flags.timeout)
	if err != nil {
		return fmt.Errorf("nothing was redone: %s", txnErrorText(err))
	}
	if a.format == formatJSON {
		err = printJSON(a.stdout, redoReport{aborted, redone})
	} else {
		_, err = fmt.Fprintln(a.stdout, escape(redone.String()))
	}
	if err != nil {
		return fmt.Errorf("cannot print the new text; abort the transaction of %q, and try again: %w", id, err)
	}
	a.notef("prepared; replace the saved text with the new one, and commit it within %v", flags.timeout)
	return nil
}

// canRedo reports whether txn says where its records lie.
func canRedo(txn txnsession.PreparedTxn) bool {
	spans, _ := door.PackageOf[*txnsession.Session]().SpansOf(txn)
	return len(spans) > 0
}

// redoSuffix matches the end of an ID that defaultRedoID has built.
var redoSuffix = regexp.MustCompile(`-redo-[0-9a-f]{12}$`)

// defaultRedoID returns an ID that only the copies of one transaction use. It begins with the writer's ID, so that a
// prefixed ACL covers it. The writer's ID itself would fence the writer.
func defaultRedoID(aborted txnsession.PreparedTxn) string {
	if isCopy := redoSuffix.MatchString(aborted.TransactionalID); isCopy {
		return aborted.TransactionalID
	}
	hash := sha256.Sum256([]byte(aborted.String()))
	return fmt.Sprintf("%s-redo-%x", aborted.TransactionalID, hash[:6])
}

// chooseRedoID returns chosen, or the default ID if that is empty. It fails if initializing the ID would abort a
// transaction, or if an earlier run's copy is committed.
func (c *cluster) chooseRedoID(ctx context.Context, aborted txnsession.PreparedTxn, chosen string) (string, error) {
	own := defaultRedoID(aborted)
	id := cmp.Or(chosen, own)
	if err := checkTxnID(id); err != nil {
		return "", exitf(exitUsage, "%w; choose another with --id", err)
	}
	last, err := c.describeTxn(ctx, id)
	switch {
	case errors.Is(err, kerr.TransactionalIDNotFound):
	case errors.Is(err, kerr.TransactionalIDAuthorizationFailed):
		return "", fmt.Errorf("%w; grant WRITE on that transactional ID, or choose another with --id", err)
	case err != nil:
		return "", err
	case last.state().IsOngoing():
		return "", fmt.Errorf("%q has an open transaction, which may be an earlier copy; commit its text, or abort it and try again", id)
	case last.state().IsCommit() && id == own:
		return "", fmt.Errorf("the transaction was redone before, and %q has committed that copy; nothing was changed", id)
	}
	return id, nil
}

func (c *cluster) prepareCopy(ctx context.Context, aborted txnsession.PreparedTxn, id string, timeout time.Duration) (none txnsession.PreparedTxn, _ error) {
	session, err := txnsession.New(c.nc, id, txnsession.TransactionTimeout(timeout))
	if err != nil {
		return none, err
	}
	defer session.Close(ctx) // aborts the transaction unless it is prepared
	if err := session.Initialize(ctx); err != nil {
		return none, err
	}
	if err := session.Begin(ctx); err != nil {
		return none, err
	}
	if err := producer.Redo(ctx, session, aborted); err != nil {
		return none, err
	}
	return session.Prepare(ctx)
}
