package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// redoFlags describe the new transaction.
type redoFlags struct {
	id      string
	timeout time.Duration
	codec   string
}

var redoCodecs = map[string]kgo.CompressionCodec{
	"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
	"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
}

const redoCodecNames = "none, gzip, snappy, lz4 or zstd"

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

Nothing is committed. If a program has saved the old text, stop the program and
replace that text with the new one, or it will commit a second copy. Then pass
the new text to 'ktxn commit'.`,
		Example: "  ktxn redo aborted.txt > redone.txt",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if flags.timeout < time.Second {
				return exitf(exitUsage, "--transaction-timeout must be at least 1s")
			}
			if _, isKnown := redoCodecs[flags.codec]; !isKnown {
				return exitf(exitUsage, "--compression must be %s", redoCodecNames)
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
	cmd.Flags().StringVar(&flags.codec, "compression", "snappy", "the `codec` of the copy: "+redoCodecNames)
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
	if errors.Is(err, fs.ErrNotExist) {
		return txn, fmt.Errorf("%w; redo takes a file or a PreparedTxn text, not a transactional ID", err)
	}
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
	flags.id = cmp.Or(flags.id, defaultRedoID(aborted))
	if err := c.checkRedoID(ctx, aborted, flags.id); err != nil {
		return err
	}
	redone, err := c.prepareCopy(ctx, aborted, flags)
	if err != nil {
		return fmt.Errorf("nothing was redone: %s", txnErrorText(err))
	}
	if a.format == formatJSON {
		err = printJSON(a.stdout, redoReport{aborted, redone})
	} else {
		_, err = fmt.Fprintln(a.stdout, escape(redone.String()))
	}
	if err != nil {
		return fmt.Errorf("cannot print the new text; abort the transaction of %q, and try again: %w", flags.id, err)
	}
	a.notef("prepared; replace the saved text with the new one, and commit it within %v", flags.timeout)
	return nil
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

// checkRedoID fails if initializing id would abort a transaction, or if the default ID has an open or committed copy.
func (c *cluster) checkRedoID(ctx context.Context, aborted txnsession.PreparedTxn, id string) error {
	if err := checkTxnID(id); err != nil {
		return exitf(exitUsage, "%w; choose another with --id", err)
	}
	own := defaultRedoID(aborted)
	for _, checked := range slices.Compact([]string{id, own}) {
		last, err := c.describeTxn(ctx, checked)
		isDenied := errors.Is(err, kerr.TransactionalIDAuthorizationFailed)
		switch {
		case errors.Is(err, kerr.TransactionalIDNotFound):
		case isDenied && checked != id: // that ACL is a reason to choose an ID
		case isDenied:
			return fmt.Errorf("%w; grant WRITE on that transactional ID, or choose another with --id", err)
		case err != nil:
			return err
		case last.state().IsOngoing():
			return fmt.Errorf("%q has an open transaction, which may be an earlier copy; commit that if you have its text, "+
				"or else pass that ID to 'ktxn abort' and try again", checked)
		case last.state().IsCommit() && checked == own:
			return fmt.Errorf("the records were redone before, and %q has committed them; nothing was changed", own)
		}
	}
	return nil
}

func (c *cluster) prepareCopy(ctx context.Context, aborted txnsession.PreparedTxn, flags redoFlags) (none txnsession.PreparedTxn, _ error) {
	session, err := txnsession.New(c.nc, flags.id, txnsession.TransactionTimeout(flags.timeout))
	if err != nil {
		return none, err
	}
	defer session.Close(ctx) // aborts the transaction unless it is prepared
	if _, err := producer.For(session, kgo.ProducerBatchCompression(redoCodecs[flags.codec])); err != nil {
		return none, err
	}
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
