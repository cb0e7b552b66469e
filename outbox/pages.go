package outbox

import (
	"context"
	"database/sql"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// pageRows is the most rows that a statement reads, other than a batch (rule 16 in relay.go).
const pageRows = 10_000

// eachPage divides the table from an ID on into pages of up to pageRows rows. It calls visit with the condition for
// each page, in order, while visit wants more. After a timeout, visit is called again for a part of the same page.
func (s *store) eachPage(ctx context.Context, from int64, visit func(page sqltext.Statement) (wantsMore bool, _ error)) error {
	var st stride
	wantsMore := true
	visitFirstPage := func(r idRange) (err error) {
		var n int
		var last sql.NullInt64
		ids := s.lowest(`id`, s.inRange(r), pageRows)
		if err := s.queryRow(ctx, sqltext.Of(`SELECT max(id), count(*) FROM (`+ids.Template+`) AS page`, ids.Args...), &last, &n); err != nil {
			return err
		}
		if n == pageRows {
			r.last = last.Int64
		}
		from = r.last + 1
		wantsMore, err = visit(s.inRange(idRange{r.first, last.Int64}))
		return err
	}
	for wantsMore && from <= highestID {
		if err := st.read(ctx, s, from, visitFirstPage); err != nil {
			return err
		}
	}
	return nil
}

// stride bounds statements by their IDs once one has timed out. A LIMIT does not count the deleted rows that
// an old snapshot keeps alive.
type stride struct {
	width int64 // how far a range may extend beyond its first ID
	top   int64 // the table's highest ID at the last timeout, or 0; a range that would reach it is unbounded
}

// read calls try with a range of IDs that begins at from. Whenever the database cancels the statement, read tries a
// quarter of the range. It returns the timeout once the range would become too narrow.
func (st *stride) read(ctx context.Context, s *store, from int64, try func(idRange) error) error {
	base := max(from, 0)
	for {
		r := idRange{from, highestID}
		if base+st.width < st.top {
			r.last = base + st.width
		}
		err := try(r)
		if !sqltext.IsTimeout(err) {
			return err
		}
		var top int64
		topErr := s.queryRow(ctx, sqltext.Of(`SELECT max(id) FROM {}`), &top)
		if topErr != nil {
			return err
		}
		width := (min(r.last, top) - base) / 4
		if width < 4*margin {
			return err
		}
		*st = stride{width: width, top: top}
	}
}

// list returns the first rows from an ID on that meet a condition. See collect for fields.
func list[T FailedRow | WaitingRow](ctx context.Context, s *store, from int64, limit int, columns string, condition sqltext.Statement, fields func(*T) []any) (all []T, _ error) {
	err := s.eachPage(ctx, from, func(page sqltext.Statement) (bool, error) {
		found, err := collect(ctx, s, s.lowest(columns, page.Add(` AND `).Join(condition), limit-len(all)), fields)
		all = append(all, found...)
		return len(all) < limit, err
	})
	return all, err
}
