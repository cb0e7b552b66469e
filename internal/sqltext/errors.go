package sqltext

import (
	"slices"
	"strings"
)

// IsTransient reports whether a statement has failed only because of other transactions, or because the
// database is read-only.
func IsTransient(err error) bool { return IsReadOnly(err) || IsConflict(err) }

// IsConflict reports whether a statement has failed only because of other transactions.
func IsConflict(err error) bool {
	return Matches(err,
		"SQLSTATE 40001", "SQLSTATE 40P01", "SQLSTATE 55P03", // serialization failure, deadlock, lock timeout
		"Error 1020", "Error 1213", "Error 1205", "Error 3572", // the same on MySQL, and NOWAIT
		"database is locked", "database table is locked",
	)
}

// IsReadOnly reports whether a write has reached a replica, or another connection that may only read.
func IsReadOnly(err error) bool {
	if Matches(err, "Error 1290") { // it names one of several options of the server
		return Mentions(err, "-read-only", "read_only")
	}
	return Matches(err, "SQLSTATE 25006", "Error 1792", "Error 1836", "attempt to write a readonly database")
}

// Matches reports whether an error in err's tree has a code that begins with one of the prefixes.
// PostgreSQL's drivers have a method for the code. Those of MySQL and SQLite begin their messages with it.
func Matches(err error, prefixes ...string) bool {
	var code string
	switch e := err.(type) { //nolint:errorlint // it walks the tree itself
	case nil:
		return false
	case interface{ SQLState() string }:
		code = "SQLSTATE " + e.SQLState()
	case interface{ Field(key byte) string }: // Bun's pgdriver
		code = "SQLSTATE " + e.Field('C')
	case interface{ Unwrap() error }:
		return Matches(e.Unwrap(), prefixes...)
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(e.Unwrap(), func(err error) bool { return Matches(err, prefixes...) })
	default:
		code = err.Error()
	}
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(code, prefix) })
}

// Mentions reports whether err's message contains one of the texts. Prefer Matches, because a message may
// quote a record.
func Mentions(err error, texts ...string) bool {
	return err != nil && slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(err.Error(), text) })
}

// IsTimeout reports whether the database has canceled a statement, as it does after PostgreSQL's
// statement_timeout, MariaDB's max_statement_time or MySQL's max_execution_time.
func IsTimeout(err error) bool { return Matches(err, "SQLSTATE 57014", "Error 1969", "Error 3024") }
