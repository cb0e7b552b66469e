package inbox

import (
	"context"
	"math/rand/v2"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// checkTable inserts a made-up mark twice, and rolls back. Rule 1 in call.go needs the row counts to be 1 and 0, which
// partitioning the table can change. It runs for each assignment of p, or for each Run in a share group.
//
// offset is that of a real record, so the mark goes where real marks will. Its hash is random, so it equals none of them.
func (b *Box) checkTable(ctx context.Context, begin beginFunc, p partition, offset int64) error {
	if b.table.Dialect == sqltext.SQLite {
		return nil
	}
	m := []mark{{p.topic, p.index, offset, rand.Int64()}}
	return b.inOwnTx(ctx, begin, p, func(ctx context.Context, tx ownTx) error {
		for _, want := range []int64{1, 0} {
			n, err := b.insert(ctx, tx.Tx, m, 0) // 0 leaves the idle timeout as it is
			switch {
			case sqltext.IsReadOnly(err):
				disconnect(ctx, tx.Tx, b.table.Dialect)
				return err
			case err != nil:
				return err
			case n != want:
				return invalidf("table %q cannot tell new marks from existing ones: it needs the primary key of Schema, "+
					"a table partition for every mark, and no trigger that redirects inserts", b.tableName)
			}
		}
		return nil
	})
}
