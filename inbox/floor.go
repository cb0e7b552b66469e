package inbox

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// Rule 13: remember how far a partition was trimmed, and stop at a record below that. Such a record may or
// may not have taken effect, so neither applying nor skipping it is safe.
//
// The memory is the partition's floor: a row among its marks, at the offset after the last trimmed one. So
// it needs no migration, deleting the group's marks deletes it too, and a partition's lowest and highest
// rows remain offsets to which the group may be rewound. Releases that know no floors trim them like marks.

// floorHash is what a floor has in place of a record's hash. It is a stored format: the XOR of the halves of
// the topic's ID, big-endian. A recreated topic therefore has no floor.
type floorHash int64

// unknownTopic is the hash on a cluster without topic IDs.
const unknownTopic floorHash = 0

func floorHashOf(topicID [16]byte) floorHash {
	return floorHash(binary.BigEndian.Uint64(topicID[:8]) ^ binary.BigEndian.Uint64(topicID[8:]))
}

// floorFrom returns the partition's floor if it is at or above the offset from, and otherwise none. No marks precede a
// floor, so the query reads only the first few rows from that offset.
func (t ownTx) floorFrom(ctx context.Context, from int64, hash floorHash) (int64, error) {
	return t.queryOffset(ctx, from, sqltext.Of(`SELECT max("offset") FROM `).Join(t.lowest(from, math.MaxInt64)).Add(` WHERE hash_v1 = ?`, int64(hash)))
}

// checkFloor returns ErrTrimmed if a partition's floor is above offset.
func (b *Box) checkFloor(ctx context.Context, begin beginFunc, p partition, offset int64, hash floorHash) error {
	if hash == unknownTopic { // the floor could be that of a deleted topic
		return nil
	}
	return b.inOwnTx(ctx, begin, p, func(ctx context.Context, tx ownTx) error {
		floor, err := tx.floorFrom(ctx, offset+1, hash)
		if err != nil || floor == none {
			return err
		}
		return fmt.Errorf("%w: the record at offset %d may have taken effect already. The offsets of group %q have probably expired or been reset. "+
			"Stop its loops, and reset this partition to offset %d or later, and any other to at least its lowest row in table %q that has no twin (the inbox reference has the query). "+
			"To process the records again, delete the group's marks instead", ErrTrimmed, offset, b.group, floor, b.tableName)
	})
}
