package claimlog

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// Partition is a partition of the topic that a share group reads.
type Partition struct {
	TopicID [16]byte
	Index   int32
}

// Claim states that a transaction has processed records of a share group.
type Claim struct {
	Group string
	// Generation is the group's generation; see Done. Claims of older generations are ignored.
	Generation int64
	Records    map[Partition]Ranges
}

// Done is the set of a group's records whose processing is final.
type Done struct {
	// Generation is incremented to reprocess records deliberately.
	Generation int64
	Partitions map[Partition]DoneOffsets
}

// DoneOffsets are the offsets of a partition that are done: all below Floor, and Above.
type DoneOffsets struct {
	Floor int64
	Above Ranges
	// Finished is the group's last known Progress.Finished. A group that is behind it has been
	// reset.
	Finished int64
}

// Record is the value of a record in the log. Either part may be missing.
type Record struct {
	// Claim takes effect when the transaction that wrote it commits.
	Claim *Claim
	// Checkpoint holds everything its writer knew to be done, by group, so that older records can be
	// deleted. It is valid regardless of the outcome of the transaction.
	Checkpoint map[string]Done
	// Covers belongs to the checkpoint: the entries below this offset may be deleted.
	Covers int64
}

// isCheckpoint reports whether r lets entries be deleted. Notes and the records of verified.go only use the same encoding.
func (r Record) isCheckpoint() bool { return r.Covers > 0 }

// format is the first byte of a record. Every release reads the formats of all earlier ones.
const format = 1

const (
	hasClaim byte = 1 << iota
	hasCheckpoint
)

// errFormat is wrapped by every error that Decode returns.
var errFormat = errors.New("not a claim log record, or written by a newer release")

// Encode returns the record's value. Numbers are varints, and ranges are delta-encoded, since
// most deltas are small.
func (r Record) Encode() []byte {
	var flags byte
	if r.Claim != nil {
		flags |= hasClaim
	}
	if r.Checkpoint != nil {
		flags |= hasCheckpoint
	}
	e := encoder{format, flags}
	if c := r.Claim; c != nil {
		e.text(c.Group)
		e.number(c.Generation)
		e.number(int64(len(c.Records)))
		for p, ranges := range sorted(c.Records) {
			e.partition(p)
			e.ranges(0, ranges)
		}
	}
	if flags&hasCheckpoint != 0 {
		e.number(r.Covers)
		e.number(int64(len(r.Checkpoint)))
		for group, done := range sortedGroups(r.Checkpoint) {
			e.text(group)
			e.number(done.Generation)
			e.number(int64(len(done.Partitions)))
			for p, offsets := range sorted(done.Partitions) {
				e.partition(p)
				e.number(offsets.Floor)
				e.number(offsets.Finished)
				e.ranges(offsets.Floor, offsets.Above)
			}
		}
	}
	return e
}

// Decode parses a value produced by Encode.
func Decode(value []byte) (Record, error) {
	d := decoder{left: value}
	if v := d.byte(); d.err == nil && v != format {
		return Record{}, fmt.Errorf("%w: its format is %d", errFormat, v)
	}
	var r Record
	flags := d.byte()
	if flags&^(hasClaim|hasCheckpoint) != 0 {
		d.fail()
	}
	if flags&hasClaim != 0 {
		group := d.text()
		generation := d.number()
		r.Claim = &Claim{Group: group, Generation: generation, Records: make(map[Partition]Ranges)}
		for range d.count() {
			p := d.partition()
			r.Claim.Records[p] = d.ranges(0)
		}
	}
	if flags&hasCheckpoint != 0 {
		r.Covers = d.number()
		r.Checkpoint = make(map[string]Done)
		for range d.count() {
			group := d.text()
			done := Done{Generation: d.number(), Partitions: make(map[Partition]DoneOffsets)}
			for range d.count() {
				p := d.partition()
				floor := d.number()
				finished := d.number()
				above := d.ranges(floor)
				done.Partitions[p] = DoneOffsets{Floor: floor, Above: above, Finished: finished}
			}
			r.Checkpoint[group] = done
		}
	}
	if d.err == nil && len(d.left) > 0 {
		d.fail()
	}
	if d.err != nil {
		return Record{}, d.err
	}
	return r, nil
}

type encoder []byte

func (e *encoder) number(n int64) { *e = binary.AppendUvarint(*e, uint64(n)) }

func (e *encoder) text(s string) {
	e.number(int64(len(s)))
	*e = append(*e, s...)
}

func (e *encoder) partition(p Partition) {
	*e = append(*e, p.TopicID[:]...)
	e.number(int64(p.Index))
}

// ranges writes each range as its distance from the one before, beginning at from, and its
// length.
func (e *encoder) ranges(from int64, rs Ranges) {
	e.number(int64(len(rs)))
	for _, r := range rs {
		e.number(r.First - from)
		e.number(r.Last - r.First)
		from = r.Last
	}
}

// decoder consumes left. After the first malformed field it returns zero values.
type decoder struct {
	left []byte
	err  error
}

func (d *decoder) fail() {
	if d.err == nil {
		d.err = errFormat
	}
	d.left = nil
}

func (d *decoder) take(n int) []byte {
	if n > len(d.left) {
		d.fail()
		return nil
	}
	b := d.left[:n]
	d.left = d.left[n:]
	return b
}

func (d *decoder) byte() byte {
	if b := d.take(1); b != nil {
		return b[0]
	}
	return 0
}

func (d *decoder) number() int64 {
	n, size := binary.Uvarint(d.left)
	if size <= 0 || n > 1<<63-1 {
		d.fail()
		return 0
	}
	d.left = d.left[size:]
	return int64(n)
}

// count reads an element count. Each element takes at least one byte, which bounds the count, so
// corrupt input cannot cause a long loop.
func (d *decoder) count() int {
	n := d.number()
	if n > int64(len(d.left)) {
		d.fail()
		return 0
	}
	return int(n)
}

func (d *decoder) text() string { return string(d.take(d.count())) }

func (d *decoder) partition() (p Partition) {
	copy(p.TopicID[:], d.take(len(p.TopicID)))
	index := d.number()
	if index > 1<<31-1 {
		d.fail()
		return p
	}
	p.Index = int32(index)
	return p
}

func (d *decoder) ranges(from int64) Ranges {
	var rs Ranges
	for range d.count() {
		r := Range{First: from + d.number()}
		r.Last = r.First + d.number()
		if r.First < from || r.Last < r.First { // int64 overflow
			d.fail()
			return nil
		}
		rs.Add(r)
		from = r.Last
	}
	return rs
}
