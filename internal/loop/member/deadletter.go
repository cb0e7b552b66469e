package member

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/deadletter"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/replaytag"
)

// DeadLetters builds the dead letters of a member.
type DeadLetters struct {
	deadletter.Builder

	sawKeyless bool // the last dead letters included one without a key
}

const opDeadLetter = "dead letter"

// Correct takes the error of the last dead letters, and reports whether it has removed a likely cause, so that
// another attempt may succeed. A compacted topic rejects records without a key, so from then on such dead letters
// get their origin as the key.
func (d *DeadLetters) Correct(err error) bool {
	_, isLetter := errors.AsType[*DeadLetterError](err)
	if !isLetter || !d.sawKeyless || !errors.Is(err, kerr.InvalidRecord) {
		return false
	}
	d.sawKeyless = false
	d.AddsKeys = true
	return true
}

// Reject passes rejected records and their dead letters to a destination.
func Reject[R comparable](ctx context.Context, c Destination[R], source Source[R], d *DeadLetters, rejected []scheduler.Rejection[R]) error {
	if len(rejected) == 0 {
		return nil
	}
	recs := RecordsOf(rejected)
	if d.Topic == "" {
		return c.Reject(ctx, recs, nil)
	}
	var own, forOthers []R
	var letters []*kgo.Record
	for i, r := range source.AsRead(recs) {
		// A record that was replayed for another group can reach the delivery limit with its neighbors. It gets
		// no dead letter, because a replay of that would make this group process it a second time.
		if replaytag.IsForOther(r, d.Group) {
			forOthers = append(forOthers, recs[i])
			continue
		}
		letter := d.LetterOf(r, rejected[i].Err)
		letter.Context = WithValues(ctx, r.Context) //nolint:fatcontext // each letter has its own, with its record's trace
		own = append(own, recs[i])
		letters = append(letters, letter)
	}
	d.sawKeyless = slices.ContainsFunc(letters, func(r *kgo.Record) bool { return r.Key == nil })
	if len(forOthers) > 0 {
		if err := c.Reject(ctx, forOthers, nil); err != nil {
			return err
		}
	}
	return c.Reject(ctx, own, letters)
}

// RecordsOf returns the rejected records.
func RecordsOf[R comparable](rejected []scheduler.Rejection[R]) []R {
	recs := make([]R, len(rejected))
	for i, r := range rejected {
		recs[i] = r.Record
	}
	return recs
}
