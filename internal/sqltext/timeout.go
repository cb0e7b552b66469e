package sqltext

// IsTimeout reports whether the database has canceled a statement, as it does after PostgreSQL's
// statement_timeout, MariaDB's max_statement_time or MySQL's max_execution_time.
func IsTimeout(err error) bool { return matches(err, "SQLSTATE 57014", "Error 1969", "Error 3024") }
