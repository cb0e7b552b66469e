package store

import (
	"cmp"
	"hash/crc32"
	"math"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/keymap"
)

// Digest describes the values of a partition, whatever the order in which they were written. It is part of a stored
// format: see docs/internals/formats.md.
type Digest struct {
	Keys uint64
	// Sum adds up the square of each entry's checksum. Without squaring, two keys that swap their values would too
	// often leave it unchanged, because a CRC is linear.
	Sum uint64
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// newEntry returns an entry whose tag is the checksum of its key and value.
func newEntry(key, value []byte, at time.Time) keymap.Entry {
	sum := crc32.Update(uint32(len(key)), castagnoli, key)
	sum = crc32.Update(sum, castagnoli, value)
	return keymap.NewEntry(key, value, at.UnixMilli(), sum)
}

// stamp is what a digest needs of an entry. The zero value stands for a tombstone, or for no entry.
type stamp struct {
	millis   int64 // when the value was written, in Unix milliseconds
	checksum uint32
	hasValue bool
}

func stampOf(e keymap.Entry) stamp {
	if !e.HasValue() {
		return stamp{}
	}
	return stamp{millis: e.Millis(), checksum: e.Tag(), hasValue: true}
}

// digests has a digest for each period in which values were written. The values of a period expire together, so the
// total stays exact without a scan.
type digests struct {
	length  int64    // the length of a period, in milliseconds; without a lifetime, one period covers all time
	horizon int64    // in Unix milliseconds; older values have expired and do not count. It is 0 if none has expired
	periods []period // sorted by number
}

// period is the digest of the values that were written in one interval of time.
type period struct {
	Digest

	number int64 // a value's timestamp, divided by digests.length
}

// periodsPerLifetime bounds the expired values that are still in memory to an eighth of the others.
const periodsPerLifetime = 8

func newDigests(lifetime time.Duration, horizon int64) digests {
	d := digests{length: math.MaxInt64, horizon: horizon}
	if lifetime > 0 {
		d.length = HorizonStep(lifetime).Milliseconds()
	}
	return d
}

// HorizonStep returns the length of a period, and so the steps in which the horizon moves. At a commit, the horizon is
// older than the lifetime by less than one step, unless the loop is behind.
func HorizonStep(lifetime time.Duration) time.Duration {
	return max(time.Second, lifetime/periodsPerLifetime)
}

// NextHorizonAt returns the first time after now that gives a commit a later horizon than now does.
func NextHorizonAt(lifetime time.Duration, now time.Time) time.Time {
	length := HorizonStep(lifetime).Milliseconds()
	number := now.Add(-lifetime).UnixMilli() / length
	return time.UnixMilli((number + 1) * length).Add(lifetime)
}

// counts reports whether s is a value, and is not older than the horizon.
func (d *digests) counts(s stamp) bool {
	return s.hasValue && (d.horizon == 0 || s.millis >= d.horizon)
}

// replace takes a key's old value out of the digests, and puts its new one in.
func (d *digests) replace(old, s stamp) {
	const minusOne = math.MaxUint64 // the sums wrap around
	d.add(old, minusOne)
	d.add(s, 1)
}

// add adds a multiple of s to the digest of its period, unless s does not count.
func (d *digests) add(s stamp, times uint64) {
	if !d.counts(s) {
		return
	}
	number := s.millis / d.length
	i, ok := d.find(number)
	if !ok {
		d.periods = slices.Insert(d.periods, i, period{number: number})
	}
	p := &d.periods[i]
	checksum := uint64(s.checksum)
	p.Keys += times
	p.Sum += times * checksum * checksum
}

// find returns the index that the period with a number has or would get, and whether it exists.
func (d *digests) find(number int64) (i int, ok bool) {
	return slices.BinarySearchFunc(d.periods, number, func(p period, n int64) int { return cmp.Compare(p.number, n) })
}

// expiredUpTo returns a copy without the periods that have ended by a time in Unix milliseconds. The copy's horizon is
// the start of that time's period, unless d's horizon is later.
func (d *digests) expiredUpTo(millis int64) digests {
	number := millis / d.length
	periodStart := number * d.length
	horizon := d.horizon
	firstKept := 0
	if periodStart > horizon {
		horizon = periodStart
		firstKept, _ = d.find(number)
	}
	return digests{length: d.length, horizon: horizon, periods: slices.Clone(d.periods[firstKept:])}
}

// summary adds up the digests of all periods.
func (d *digests) summary() Summary {
	total := Summary{Horizon: d.horizon}
	for _, p := range d.periods {
		total.Keys += p.Keys
		total.Sum += p.Sum
	}
	return total
}
