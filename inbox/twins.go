package inbox

import (
	"context"
	"slices"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// Rule 18: give a mark that is written for an origin a twin, and never take such a mark for a place where the
// group has been.
//
// Suppose that green replaces blue at offset 300, and gets a copy of offset 7, which blue has rejected. Green's
// lowest mark is then 7. A rewind to that mark would repeat blue's work from 8 to 299.
//
// A twin is a stored format: a second row at the mark's offset, with the complement of its hash. It needs no
// migration, and is renewed and trimmed like a mark.
//
// It would be simpler to write no mark for an origin that is below the group's lowest row. But a group that has
// dead-lettered its own first record needs that mark after a rewind.

// twinsOf returns the twin of each mark.
func twinsOf(marks []mark) []mark {
	twins := slices.Clone(marks)
	for i := range twins {
		twins[i].hash = ^twins[i].hash
	}
	return twins
}

// visited selects the partition's rows that have no twin, from one offset to another. Those are the floor and
// the marks of records that the group has read.
//
// The condition is a scalar subquery, because a planner could turn NOT EXISTS into a join that reads the whole
// partition. In SQL, -1 - hash is the complement of hash, and cannot overflow.
func (t ownTx) visited(from, to int64) sqltext.Statement {
	return sqltext.Of(`SELECT "offset", hash_v1, created FROM {} m`).Join(t.between(from, to)).
		Add(` AND (SELECT 1 FROM {} twin WHERE twin."group" = m."group" AND twin.topic = m.topic AND twin."partition" = m."partition"` +
			` AND twin."offset" = m."offset" AND twin.hash_v1 = -1 - m.hash_v1) IS NULL`)
}

// lowestVisited returns a derived table with the first few rows that have no twin, up to an offset.
func (t ownTx) lowestVisited(to int64) sqltext.Statement {
	return sqltext.Of(`(`).Join(t.visited(0, to)).Add(` ORDER BY "offset" LIMIT 16) lowest`)
}

// firstVisited returns the offset of the lowest row that has no twin, or none if there is none up to an offset.
func (t ownTx) firstVisited(ctx context.Context, to int64) (int64, error) {
	return t.queryOffset(ctx, 0, sqltext.Of(`SELECT min("offset") FROM `).Join(t.lowestVisited(to)))
}

// trimOrigins handles a batch that has only origins' marks and their twins, and returns the number of deleted rows.
//
// Such a batch must leave no floor, which would be the group's lowest row, at an offset where the group may never
// have been. But the group may also have rejected its own first records. With neither their marks nor a floor, a
// rewind would apply those records again. So the rows stay until a batch also has a visited mark, unless they fill
// the batch and would block trimming forever.
func (t ownTx) trimOrigins(ctx context.Context, last int64) (int64, error) {
	isFull, err := t.holds(ctx, sqltext.Of(`(SELECT count(*) FROM {}`).Join(t.between(0, last)).Add(`) >= ?`, trimBatch))
	if err != nil || !isFull {
		return 0, err
	}
	deleted, err := t.exec(ctx, sqltext.Of(`DELETE FROM {}`).Join(t.between(0, last)).Add(` AND `).Join(t.box.isOld()))
	if err != nil {
		return 0, err
	}
	return deleted, t.Commit()
}
