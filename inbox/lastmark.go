package inbox

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/sqltext"
)

// Rule 12: stop if the database has lost a mark that it had committed. After a restore, or a failover to a
// lagging replica, the group would otherwise continue beyond effects that no longer exist.
//
// A database loses its latest commits first, so it is enough to watch each partition's last mark. Every
// transaction checks that it is still there, and the commit metadata passes it on to the partition's next
// owner. The group's offset would not do: rejected records and forward resets advance it without marks.
//
// The last mark may also be missing because it was trimmed, which leaves a floor, or because the group's marks were
// deleted in order to apply its records again. That needs a rewind, which erases the commit metadata, and it leaves no
// row that is lower and older. So such a row proves a loss, and so does a partition without any row.
//
// A counter per partition was rejected, because concurrent calls would queue for its row.

// lastMark is the mark that was committed last in a partition.
type lastMark struct {
	mark
	at        time.Time // the time just before the mark was written
	isInOrder bool      // the loop commits a partition's marks in the order of their offsets
}

// lastMarkV1 is a stored format, big-endian and in base64. Another format needs another loopcall.NoteSection.
type lastMarkV1 struct {
	Offset, Hash, UnixMicro int64
	IsInOrder               bool
}

// encode returns the text for the commit metadata.
func (m lastMark) encode() string {
	raw, _ := binary.Append(nil, binary.BigEndian, lastMarkV1{m.offset, m.hash, m.at.UnixMicro(), m.isInOrder})
	return base64.RawURLEncoding.EncodeToString(raw)
}

// decodeLastMark parses the result of encode. It returns nil if text is empty or invalid, which proves nothing.
func decodeLastMark(p partition, text string) *lastMark {
	var v lastMarkV1
	raw, _ := base64.RawURLEncoding.DecodeString(text)
	if _, err := binary.Decode(raw, binary.BigEndian, &v); err != nil {
		return nil
	}
	m := mark{topic: p.topic, partition: p.index, offset: v.Offset, hash: v.Hash}
	return &lastMark{mark: m, at: time.UnixMicro(v.UnixMicro), isInOrder: v.IsInOrder}
}

// isLost reports whether m is missing, although it was neither trimmed nor deleted.
func (t ownTx) isLost(ctx context.Context, m lastMark, hash floorHash) (bool, error) {
	if floor, err := t.floorFrom(ctx, m.offset+1, hash); err != nil || floor != none {
		return false, err
	}
	isOlder := sqltext.Of(`created < ?`, m.at.UTC().Format(time.DateTime+".000"))
	if t.box.table.Dialect == sqltext.Postgres {
		isOlder = sqltext.Of(`created < ?::text::timestamptz`, m.at.UTC().Format(time.RFC3339Nano))
	}
	// The proof is a row that is lower and older than m, while m itself does not exist.
	proof, err := t.queryOffset(ctx, 0, sqltext.Of(`SELECT min("offset") FROM `).Join(t.lowest(0, m.offset)).Add(` WHERE `).Join(isOlder).
		Add(` AND NOT EXISTS (SELECT 1 FROM {}`).Join(t.between(m.offset, m.offset)).Add(` AND hash_v1 = ?)`, m.hash))
	isProven := proof != none
	if err == nil && !isProven {
		isProven, err = t.hasNoRows(ctx, m.offset)
	}
	if err != nil || !isProven {
		return false, err
	}
	// This fails on a replica or a demoted primary, which may be behind without any loss.
	_, err = t.exec(ctx, sqltext.Of(`DELETE FROM {}`).Join(t.between(none, none)))
	return err == nil, err
}

// hasNoRows reports whether the partition has no row at all. It looks from an offset upward first, since a search from
// 0 steps over the trimmed rows.
func (t ownTx) hasNoRows(ctx context.Context, likely int64) (bool, error) {
	for _, from := range []int64{likely, 0} {
		first, err := t.queryOffset(ctx, from, sqltext.Of(`SELECT min("offset") FROM `).Join(t.lowest(from, math.MaxInt64)))
		if err != nil || first != none {
			return false, err
		}
	}
	return true, nil
}

// rewindTo returns an offset below which no effect was lost with m, or none if there are no marks to tell.
func (t ownTx) rewindTo(ctx context.Context, m lastMark, hash floorHash) (int64, error) {
	if m.isInOrder {
		// If the highest row is older than the lowest ones, it may be left from a deleted topic.
		next, err := t.queryOffset(ctx, 0, sqltext.Of(`SELECT "offset" + 1 FROM (`).Join(t.visited(0, m.offset-1)).
			Add(` ORDER BY "offset" DESC LIMIT 1) highest WHERE hash_v1 <> ? AND created >= (SELECT max(created) FROM `, int64(hash)).
			Join(t.lowestVisited(m.offset)).Add(`)`))
		if err != nil || next != none {
			return next, err
		}
	}
	return t.firstVisited(ctx, m.offset)
}

// audit compares the database with the positions of a loop's group.
type audit struct {
	box   *Box
	begin beginFunc
	loop  *loopcall.Loop
}

// check returns ErrDatabaseBehind if the last mark of one of the positions is lost.
func (a audit) check(ctx context.Context, positions map[partition]position) error {
	for p, at := range positions {
		if at.last == nil {
			continue
		}
		var isLost bool
		err := a.box.inOwnTx(ctx, a.begin, p, func(ctx context.Context, tx ownTx) (err error) {
			isLost, err = tx.isLost(ctx, *at.last, at.floorHash)
			return err
		})
		if err != nil {
			return err
		}
		if isLost {
			return a.report(ctx, positions)
		}
	}
	return nil
}

// report returns ErrDatabaseBehind, with the offsets to rewind to. Besides the known positions, it covers the partitions
// that are idle or belong to other members, so that one rewind is enough. It returns nil if none needs one.
func (a audit) report(ctx context.Context, known map[partition]position) error {
	group := loopOffsets(ctx, a.loop)
	all := maps.Clone(known)
	for p, stored := range group.positions {
		if last := known[p].last; last != nil {
			stored.last = last
		}
		all[p] = stored
	}
	var remedies []string
	for _, p := range slices.SortedFunc(maps.Keys(all), partition.compare) {
		if all[p].last == nil {
			continue
		}
		err := a.box.inOwnTx(ctx, a.begin, p, func(ctx context.Context, tx ownTx) error {
			remedy, err := tx.remedy(ctx, all[p])
			if remedy != "" {
				remedies = append(remedies, remedy)
			}
			return err
		})
		group.err = errors.Join(group.err, err)
	}
	if a.loop.IsShareGroup || group.err != nil {
		remedies = append(remedies, "any other partition to its lowest mark that has no twin (the inbox reference has the query)")
	}
	if len(remedies) == 0 { // a loop has applied the lost records again since the check
		return nil
	}
	return errors.Join(fmt.Errorf("%w: it has lost committed effects, as after a restore or a failover to a lagging replica. "+
		"Stop the loops of group %q, and rewind %s", ErrDatabaseBehind, a.box.group, strings.Join(remedies, ", ")), group.err)
}

// remedy says where to rewind the partition to. It returns "" if nothing suggests a loss.
func (t ownTx) remedy(ctx context.Context, at position) (string, error) {
	to, err := t.rewindTo(ctx, *at.last, at.floorHash)
	if err != nil {
		return "", err
	}
	if to == none {
		if floor, err := t.floorFrom(ctx, 0, at.floorHash); err != nil || floor != none {
			return "", err
		}
		return fmt.Sprintf("%v to where the group began (or reset it to offset %d, if you have deleted its marks and kept their effects)", t.partition, at.offset), nil
	}
	isLost, err := t.isLost(ctx, *at.last, at.floorHash)
	if !isLost {
		return "", err
	}
	return fmt.Sprintf("%v to offset %d (the mark at offset %d is lost)", t.partition, min(to, at.offset), at.last.offset), nil
}
