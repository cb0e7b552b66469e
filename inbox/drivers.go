package inbox

import (
	"database/sql"
	"errors"
	"slices"
	"strings"
)

// The package imports no driver, so it knows their errors by their SQLSTATE or else by their messages.
// None of this decides whether an effect is committed, only how the loop retries.

// hasState reports whether an error of pgx or lib/pq has a SQLSTATE that begins with one of the prefixes.
func hasState(err error, prefixes ...string) bool {
	var e interface{ SQLState() string }
	return errors.As(err, &e) && slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(e.SQLState(), p) })
}

func mentions(err error, texts ...string) bool {
	return slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(err.Error(), text) })
}

// isCausedByWrites reports whether a transaction cannot be committed because of what the application did
// in it. It has violated a deferred constraint or trigger, or ignored an error on PostgreSQL. Retrying that
// forever would block the partition.
func isCausedByWrites(err error) bool {
	return hasState(err, "22", "23", "25P02", "P0") || mentions(err,
		"FOREIGN KEY constraint failed",            // SQLite
		"no transaction is active",                 // SQLite, after RAISE(ROLLBACK)
		"commit unexpectedly resulted in rollback", // pgx
		"operation in a failed transaction",        // lib/pq
	)
}

// isMissingOrDenied reports whether a statement cannot find or may not use its table or columns on PostgreSQL.
func isMissingOrDenied(err error) bool { return hasState(err, "42") }

func isDuplicateKey(err error) bool {
	return hasState(err, "23505") || mentions(err, "Error 1062", "UNIQUE constraint failed")
}

// isTxDone reports whether Commit or Rollback had been called before. The message is that of pgx.
func isTxDone(err error) bool { return errors.Is(err, sql.ErrTxDone) || err.Error() == "tx is closed" }
