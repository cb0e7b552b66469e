// Package sqltext holds what the outbox and the inbox share to write SQL for several databases, and to
// recognize their errors.
package sqltext

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// Dialect is a kind of database. Its values are those of outbox.Dialect.
type Dialect uint8

// The dialects.
const (
	Postgres Dialect = iota + 1
	MySQL
	SQLite
)

// Table is a validated table name in a dialect.
type Table struct {
	Dialect      Dialect
	schema, name string
}

// A name leaves room for a suffix of 7 bytes: PostgreSQL would silently cut it at 63.
var tablePattern = regexp.MustCompile(`^(?:([A-Za-z_][\w-]{0,62})\.)?([A-Za-z_][\w-]{0,55})$`)

// ParseTable accepts "table" and "schema.table".
func ParseTable(d Dialect, name string) (Table, error) {
	if d < Postgres || d > SQLite {
		return Table{}, fmt.Errorf("unknown dialect %d: use outbox.Postgres, outbox.MySQL or outbox.SQLite", d)
	}
	parts := tablePattern.FindStringSubmatch(name)
	if parts == nil {
		return Table{}, fmt.Errorf("table name %q must have up to 56 ASCII letters, digits, underscores or hyphens, begin with a letter or underscore, "+
			"and may follow a schema's name and a dot", name)
	}
	return Table{d, parts[1], parts[2]}, nil
}

// Expand turns a template, which must not contain users' text, into a statement:
//
//   - {} is the table, and {_x} the table or index whose name has that suffix. {._x} omits the schema.
//   - "x" is a quoted identifier.
//   - ? is the next parameter.
func (t Table) Expand(template string) string {
	var b strings.Builder
	b.Grow(2 * len(template))
	quote, params := "`", 0 // SQLite would take a misspelled name in double quotes for a string
	if t.Dialect == Postgres {
		quote = `"`
	}
	for i := 0; i < len(template); i++ {
		switch c := template[i]; {
		case c == '"':
			b.WriteString(quote)
		case c == '?' && t.Dialect == Postgres:
			params++
			b.WriteString("$" + strconv.Itoa(params))
		case c == '{':
			inside, _, _ := strings.Cut(template[i+1:], "}")
			i += len(inside) + 1
			suffix, isBare := strings.CutPrefix(inside, ".")
			if t.schema != "" && !isBare {
				b.WriteString(quote + t.schema + quote + ".")
			}
			b.WriteString(quote + t.name + suffix + quote)
		default:
			b.WriteByte(c)
		}
	}
	return b.String()
}

// Repeat returns a list of n items, separated by commas. n must be positive.
func Repeat(item string, n int) string { return item + strings.Repeat(", "+item, n-1) }
