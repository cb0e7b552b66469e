package sources

import (
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// heldLimit is how long one transaction of the input may hold back the fetches before that is
// reported. It is well above the other limits, because some producers commit only now and then.
const heldLimit = 30 * time.Second

// OpenTransaction tracks for how long one transaction has held back the fetches from an input partition. The zero
// value means that none does.
type OpenTransaction struct {
	offset int64     // the last stable offset, at which the transaction begins
	since  time.Time // when a check first saw the fetches held back there
}

// Observe takes the result of a check: whether the fetches from a partition are held back, and its last stable offset.
// It returns an error if they have been held back at that offset for heldLimit.
func (t *OpenTransaction) Observe(id scheduler.PartitionID, isHeld bool, stable int64) error {
	switch {
	case !isHeld:
		*t = OpenTransaction{}
	case t.since.IsZero() || t.offset != stable:
		*t = OpenTransaction{offset: stable, since: time.Now()}
	case time.Since(t.since) >= heldLimit:
		return fmt.Errorf("partition %d of topic %q: a producer's open transaction at offset %d has held back the fetches for %v; \"ktxn hanging\" shows whose it is",
			id.Index, id.Topic, stable, time.Since(t.since).Round(time.Second))
	}
	return nil
}
