package spans

import (
	"cmp"
	"encoding/base64"
	"errors"
	"hash/crc32"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"
)

// Span is where a transaction's records lie in one partition.
type Span struct {
	Extent

	Topic     string
	TopicID   [16]byte // zero if the brokers have no topic IDs
	Partition int32
}

// Extent is the range of offsets that contains some records. The zero value has no records.
type Extent struct {
	First, Last int64
	Records     int64
}

// Add includes a batch. Batches may be added in any order. A negative offset, which means that the broker has not
// reported it, makes e unknown.
func (e *Extent) Add(offset int64, records int) {
	if e.Records == 0 || offset < e.First {
		e.First = offset
	}
	e.Last = max(e.Last, offset+int64(records)-1)
	e.Records += int64(records)
}

// IsKnown reports whether every batch had an offset.
func (e *Extent) IsKnown() bool { return e.First >= 0 }

// Format sorts all and returns its text, which docs/reference/formats.md specifies. The text is empty if all is.
func Format(all []Span) string {
	if len(all) == 0 {
		return ""
	}
	slices.SortFunc(all, compare)
	var b []byte
	for len(all) > 0 {
		topic := all[0]
		n := 1
		for n < len(all) && all[n].Topic == topic.Topic {
			n++
		}
		b = kbin.AppendVarintString(b, topic.Topic)
		b = kbin.AppendUuid(b, topic.TopicID)
		b = kbin.AppendVarlong(b, int64(n))
		for _, s := range all[:n] {
			length := s.Last - s.First + 1
			b = kbin.AppendVarint(b, s.Partition)
			b = kbin.AppendVarlong(b, s.First)
			b = kbin.AppendVarlong(b, s.Records)
			b = kbin.AppendVarlong(b, length-s.Records)
		}
		all = all[n:]
	}
	b = kbin.AppendUint32(b, crc32.ChecksumIEEE(b)) // a damaged count could otherwise pass for a shorter transaction
	return base64.RawURLEncoding.EncodeToString(b)
}

func compare(a, b Span) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}

var errText = errors.New("the positions of the records are damaged")

// Parse reads a text of [Format] that has at least one span.
func Parse(text string) ([]Span, error) {
	b, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || len(b) <= crc32.Size {
		return nil, errText
	}
	var all []Span
	for r := (kbin.Reader{Src: b[:len(b)-crc32.Size]}); len(r.Src) > 0; {
		s := Span{Topic: r.VarintString(), TopicID: r.Uuid()}
		for range r.Varlong() {
			s.Partition = r.Varint()
			s.First = r.Varlong()
			s.Records = r.Varlong()
			others := r.Varlong()
			s.Last = s.First + s.Records + others - 1
			isInOrder := len(all) == 0 || compare(all[len(all)-1], s) < 0 // a repeated span would be copied twice
			isInRange := min(int64(s.Partition), s.First, others) >= 0 && max(s.First, s.Records, others) < math.MaxInt64/4
			if !r.Ok() || s.Topic == "" || s.Records < 1 || !isInOrder || !isInRange {
				return nil, errText
			}
			all = append(all, s)
		}
	}
	if Format(all) != text { // this also compares the checksum
		return nil, errText
	}
	return all, nil
}
