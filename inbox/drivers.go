package inbox

import (
	"database/sql"
	"errors"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// The package imports no driver, so it knows their errors by their SQLSTATE or else by their messages.
// None of this decides whether an effect is committed, only how the loop retries.

// isCausedByWrites reports whether a transaction cannot be committed because of what the application did
// in it. It has violated a deferred constraint or trigger, or ignored an error on PostgreSQL. Retrying that
// forever would block the partition.
func isCausedByWrites(err error) bool {
	return sqltext.Matches(err, "SQLSTATE 22", "SQLSTATE 23", "SQLSTATE 25P02", "SQLSTATE P0") || sqltext.Mentions(err,
		"FOREIGN KEY constraint failed",            // SQLite
		"no transaction is active",                 // SQLite, after RAISE(ROLLBACK)
		"commit unexpectedly resulted in rollback", // pgx
		"operation in a failed transaction",        // lib/pq
	)
}

// isMissingOrDenied reports whether a statement cannot find or may not use its table or columns on PostgreSQL.
// Box.remove deletes marks that its own transaction has inserted, so it takes such an error to mean that the
// application's function has changed the schema or role since.
func isMissingOrDenied(err error) bool { return sqltext.Matches(err, "SQLSTATE 42") }

func isDuplicateKey(err error) bool {
	return sqltext.Matches(err, "SQLSTATE 23505") || sqltext.Mentions(err,
		"Error 1062",                 // MySQL
		"UNIQUE constraint failed",   // SQLite
		"duplicated key not allowed", // GORM with TranslateError, which drops MySQL's error
	)
}

// isTxDone reports whether Commit or Rollback had been called before. The message is that of pgx.
func isTxDone(err error) bool { return errors.Is(err, sql.ErrTxDone) || err.Error() == "tx is closed" }

// mayBeConflict also recognizes a lock timeout that the function has formatted with %v. A false match costs
// only a smaller transaction.
func mayBeConflict(err error) bool {
	return sqltext.IsConflict(err) || sqltext.Mentions(err, "lock timeout", "Lock wait timeout")
}
