package outbox

import (
	"context"
	"database/sql"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// pageRows is the most rows that a statement reads, other than a batch (rule 16).
const pageRows = 10_000

// eachPage divides the table from an ID on into ranges of up to pageRows rows, and visits them in order
// while visit wants more.
func (s *store) eachPage(ctx context.Context, from int64, visit func(page sqltext.Statement) (wantsMore bool, _ error)) error {
	var st stride
	for wantsMore := true; wantsMore && from <= highestID; {
		if err := st.read(ctx, s, from, func(r idRange) (err error) {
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
		}); err != nil {
			return err
		}
	}
	return nil
}

// stride bounds statements by their IDs once one has timed out. A LIMIT does not count the deleted rows that
// an old snapshot keeps alive.
type stride struct{ width, top int64 }

// read calls try with all IDs from one on, and with fewer for as long as the database cancels it.
func (st *stride) read(ctx context.Context, s *store, from int64, try func(idRange) error) error {
	for base := max(from, 0); ; {
		r := idRange{from, highestID}
		if base+st.width < st.top {
			r.last = base + st.width
		}
		err := try(r)
		if !sqltext.IsTimeout(err) {
			return err
		}
		var top int64
		if s.queryRow(ctx, sqltext.Of(`SELECT max(id) FROM {}`), &top) != nil {
			return err
		}
		width := (min(r.last, top) - base) / 4
		if width < 4*margin {
			return err
		}
		*st = stride{width, top}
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
