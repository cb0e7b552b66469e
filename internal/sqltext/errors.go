package sqltext

import (
	"slices"
	"strings"
)

// IsTransient reports whether a statement has failed only because of other transactions, or because the
// database is read-only.
func IsTransient(err error) bool {
	return IsReadOnly(err) || matches(err,
		"SQLSTATE 40001", "SQLSTATE 40P01", "SQLSTATE 55P03", // serialization failure, deadlock, lock timeout
		"Error 1020", "Error 1213", "Error 1205", "Error 3572", // the same on MySQL, and NOWAIT
		"database is locked", "database table is locked",
	)
}

// IsReadOnly reports whether a write has reached a replica, or another connection that may only read.
func IsReadOnly(err error) bool {
	if matches(err, "Error 1290") { // it names one of several options of the server
		return strings.Contains(err.Error(), "-read-only") || strings.Contains(err.Error(), "read_only")
	}
	return matches(err, "SQLSTATE 25006", "Error 1792", "Error 1836", "attempt to write a readonly database")
}

// matches reports whether an error in err's tree has one of the codes. PostgreSQL's drivers have a method
// for it. Those of MySQL and SQLite begin their messages with it, and may quote a record in the rest.
func matches(err error, codes ...string) bool {
	switch e := err.(type) { //nolint:errorlint // it walks the tree itself
	case nil:
		return false
	case interface{ SQLState() string }:
		return slices.Contains(codes, "SQLSTATE "+e.SQLState())
	case interface{ Unwrap() error }:
		return matches(e.Unwrap(), codes...)
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(e.Unwrap(), func(err error) bool { return matches(err, codes...) })
	}
	return slices.ContainsFunc(codes, func(code string) bool { return strings.HasPrefix(err.Error(), code) })
}
