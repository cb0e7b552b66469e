package inbox

import (
	"context"
	"database/sql"
	"strconv"
	"time"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
)

// trimBatch is how many of a partition's lowest marks one transaction considers for trimming.
const trimBatch = 1000

// Trim deletes the marks that are both older than [KeepFor] and below the group's committed offsets. For a
// share group, it uses the start offsets. It returns the number of deleted marks, even with an error. A
// replayed dead letter counts for up to three. A [Handler] trims automatically, so you need Trim only with
// TrimEvery(0) or for a group that has stopped. It may run at any time.
//
// In each partition, Trim stops at the first mark that it must keep, and leaves one row that says how far it got.
//
// nc must be a client of the group's cluster, with DESCRIBE on the group and its topics. Marks are kept for
// a partition without an offset, such as that of a deleted topic. The last marks of a share group's idle
// partition are kept too, because brokers store a new start offset only with a later acknowledgement.
func (b *Box) Trim(ctx context.Context, db *sql.DB, nc *netclient.Client) (int64, error) {
	if err := b.checkWith(db); err != nil {
		return 0, fail("trim", err)
	}
	tc := door.Of(nc)
	if tc == nil {
		return 0, fail("trim", invalidf("the netclient is nil or was not created with netclient.New"))
	}
	begin := func(ctx context.Context) (outbox.Tx, error) { return db.BeginTx(ctx, nil) }
	return b.trim(ctx, identifiedOffsets(ctx, tc, b.group, anyOffsets), begin, make(map[partition]int64))
}

// trim deletes the old marks below the positions in o, and returns their number.
//
// It takes the partitions in the map's random order. So processes rarely meet, and a partition that
// keeps failing starves no other. If two do meet, one finds its batch deleted and moves on.
//
// Rule 14: trim a partition from its lowest mark upward, leave no holes, and begin each batch at the floor.
// With holes, a group that is rewound to its lowest mark would meet trimmed records. And a batch that began
// at offset 0 would step over all rows that were deleted before, as long as any snapshot can see them. floors
// holds where each partition's floor was last seen.
func (b *Box) trim(ctx context.Context, o offsets, begin beginFunc, floors map[partition]int64) (total int64, _ error) {
	for p, at := range o.positions {
		for {
			began := time.Now()
			var deleted int64
			err := b.inOwnTx(ctx, begin, p, func(ctx context.Context, tx ownTx) (err error) {
				deleted, floors[p], err = tx.trimLowest(ctx, floors[p], at)
				return err
			})
			if err != nil {
				return total, fail("trim", err)
			}
			total += deleted
			if b.table.Dialect == sqltext.SQLite { // its writers poll for the lock, and would starve
				wait.Sleep(ctx, time.Since(began))
			}
			if deleted < trimBatch/2 {
				break
			}
		}
	}
	return total, fail("trim", o.err)
}

// isOld compares a mark's age with a number of microseconds, by the database's clock.
var isOld = map[sqltext.Dialect]string{
	sqltext.Postgres: `created <= statement_timestamp() - ?::bigint * interval '1 microsecond'`,
	sqltext.MySQL:    `created <= utc_timestamp(6) - INTERVAL ? MICROSECOND`,
	sqltext.SQLite:   `created <= strftime('%Y-%m-%d %H:%M:%f', 'now', printf('%f seconds', ? / -1e6))`,
}

// isOld returns the condition that a mark is older than KeepFor.
func (b *Box) isOld() sqltext.Statement {
	return sqltext.Of(isOld[b.table.Dialect], b.keepFor.Microseconds())
}

// trimLowest deletes one batch of the partition's lowest marks, and commits. It returns the number of deleted marks,
// and the partition's floor, or 0 if none is known. lastFloor is where the floor was last seen.
func (t ownTx) trimLowest(ctx context.Context, lastFloor int64, at position) (deleted, floor int64, err error) {
	if lastFloor > 0 { // a restore may have lowered it, and a recreated topic has none
		floor, err = t.floorFrom(ctx, lastFloor, at.floorHash)
		if err != nil {
			return 0, lastFloor, err
		}
		floor = max(floor, 0)
	}
	last, err := t.endOfBatch(ctx, floor, at)
	if err != nil || last == none {
		return 0, floor, err
	}
	if floor == 0 {
		// Without a known floor, the batch may be below the offset at which the group began (rule 18 in twins.go). It may
		// leave a floor only if it has a visited row, which shows that the group has read that offset. The other rows are
		// for origins, the originals of replayed dead letters, which the group may never have read.
		first, err := t.firstVisited(ctx, last)
		switch {
		case err != nil:
			return 0, 0, err
		case first == none:
			deleted, err = t.trimOrigins(ctx, last)
			return deleted, 0, err
		}
	}
	deleted, err = t.raiseFloor(ctx, floor, last, at.floorHash)
	if err != nil || deleted == 0 {
		return 0, floor, err
	}
	return deleted, last + 1, t.Commit()
}

// endOfBatch returns the offset of the last mark to trim, or none. It looks only at the lowest marks. Searching
// for all old ones would read a day's marks in each pass, and an index on their age would slow every insert.
func (t ownTx) endOfBatch(ctx context.Context, from int64, at position) (int64, error) {
	return t.queryOffset(ctx, from, sqltext.Of(`WITH lowest_marks AS (SELECT "offset", created FROM {}`).Join(t.between(from, at.offset-1)).
		Add(` AND hash_v1 <> ? ORDER BY "offset" LIMIT `+strconv.Itoa(trimBatch)+`) `, int64(at.floorHash)).
		Add(`SELECT max("offset") FROM lowest_marks WHERE ("offset" >= (SELECT min("offset") FROM lowest_marks WHERE NOT (`).Join(t.box.isOld()).Add(`))) IS NOT TRUE`))
}

// raiseFloor replaces the marks up to last with a floor, and returns their number. If that is 0, another
// process has trimmed or renewed them, and the transaction must be rolled back.
//
// The last mark becomes the floor by an UPDATE. A concurrent DELETE of the group's marks would miss an
// inserted row, and a floor that outlives the marks above it would look like a loss to rule 12 in lastmark.go.
func (t ownTx) raiseFloor(ctx context.Context, from, last int64, hash floorHash) (int64, error) {
	if _, err := t.exec(ctx, sqltext.Of(`DELETE FROM {}`).Join(t.between(from, last+1)).Add(` AND hash_v1 = ?`, int64(hash))); err != nil {
		return 0, err
	}
	// An offset has several marks if its topic was recreated.
	deleted, err := t.exec(ctx, sqltext.Of(`DELETE FROM {}`).Join(t.between(from, last)).Add(` AND `).Join(t.box.isOld()).
		Add(` AND ("offset" < ? OR hash_v1 > (SELECT min(hash_v1) FROM `, last).Join(t.lowest(last, last)).Add(`))`))
	if err != nil {
		return 0, err
	}
	raised, err := t.exec(ctx, sqltext.Of(`UPDATE {} SET "offset" = ?, hash_v1 = ?`, last+1, int64(hash)).Join(t.between(last, last)).Add(` AND `).Join(t.box.isOld()))
	if err != nil || raised == 0 {
		return 0, err
	}
	return deleted + raised, nil
}
