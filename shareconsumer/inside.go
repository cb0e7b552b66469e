package shareconsumer

import (
	"context"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/share/claimlog"
)

// This file is what the rest of the module may use of the package: see package door. inside_source.go has what
// only the source of a loop or sink needs.

type (
	backDoor = door.To[opener]
	opener   struct{}
	inside   protocol
)

// Linters do not see that other packages use a door.
var _, _ = new(Consumer).backDoor, new(Record).recordDoor

func (opener) Open(c *Consumer) *inside { return (*inside)(&c.proto) }

// AsRead returns recs with each of the consumer's records as it was fetched, even if the application has since
// changed its topic, partition or offset. Such a copy may be modified in turn. It shares the given record's
// lock: acknowledging either acknowledges both.
func (pr *inside) AsRead(recs []*Record) []*Record { return (*protocol)(pr).asRead(recs) }

// RecordsIn is explained at its target. It needs no Poll, and does not join the group.
func (pr *inside) RecordsIn(ctx context.Context, topic string, p claimlog.Partition, offsets claimlog.Ranges, enough int) (claimlog.Ranges, error) {
	return (*protocol)(pr).recordsIn(ctx, topic, p, offsets, enough)
}

type (
	recordDoor   = door.To[recordOpener]
	recordOpener struct{}
)

// Open leads to the consumer that has fetched r, or returns nil if there is none.
func (recordOpener) Open(r *Record) *inside { return (*inside)(r.fetchedBy()) }
