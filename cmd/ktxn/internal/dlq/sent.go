package dlq

import (
	"crypto/sha256"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
)

// maxSent limits the memory of a replay to about 200 MB. Later letters are not remembered, so their repeats are sent.
const maxSent = 1_000_000

// Sent remembers which records one replay sends for which groups. A group that rejects a record twice, as after
// a rewind, writes two dead letters, and would process both copies. The zero value is ready for use.
//
// A letter is a repeat only if both letters name their group, go to the same group, and agree in source topic,
// partition, offset, timestamp, key and value.
//
// A repeat is sent all the same if it follows an older value of its key. Suppose that a group rejects a key's second
// value, is rewound, and then rejects both. Without the repeat, the replay would end with the first value.
//
// A letter may be added before its copy is committed, provided that the replay commits its letters in that
// order and stops at the first failure. The skip of a repeat is then never committed without the copy.
type Sent struct {
	letters     map[digest]Place // by recordDigest
	lastOffsets map[digest]int64 // by keyDigest: the source offset of the key's record that was sent last
}

// RepeatError says that a replay has sent the record of a dead letter already.
type RepeatError struct{ first Place }

func (e RepeatError) Error() string {
	return fmt.Sprintf("it has the same record as dead letter %s, which this run sends for the same group", e.first)
}

// Add remembers that a letter is sent for a group, or returns a RepeatError. A letter that does not identify
// its record is never a repeat.
func (s *Sent) Add(l Letter, group string) error {
	source, isIdentified := l.source()
	if !isIdentified {
		return nil
	}
	return s.add(group, source, l.SourceKey(), l.Value, l.Place())
}

// AddCopy remembers that a stranded letter is sent again, as the given record. It reports no repeat, because
// a copy that is not sent again would stay stranded.
func (s *Sent) AddCopy(again *kgo.Record, letter Place) {
	if origin, ok := replaytag.OriginOf(again); ok {
		_ = s.add(replaytag.AddresseeOf(again), origin, again.Key, again.Value, letter)
	}
}

func (s *Sent) add(group string, source replaytag.Origin, key, value []byte, letter Place) error {
	record := recordDigest(group, source, key, value)
	keyID := keyDigest(group, source, key)
	lastOffset, hasKey := s.lastOffsets[keyID]
	followsOlderValue := hasKey && lastOffset < source.Offset
	if first, isRepeat := s.letters[record]; isRepeat && !followsOlderValue {
		return RepeatError{first}
	}
	if s.letters == nil {
		s.letters = make(map[digest]Place)
		s.lastOffsets = make(map[digest]int64)
	}
	hasRoom := len(s.letters) < maxSent
	if hasRoom {
		s.letters[record] = letter
	}
	if key != nil && (hasRoom || hasKey) {
		s.lastOffsets[keyID] = source.Offset
	}
	return nil
}

// recordDigest identifies a record that is sent for a group.
func recordDigest(group string, source replaytag.Origin, key, value []byte) digest {
	content := fingerprintOf(key, value, source.UnixMilli).content
	return sha256.Sum256(fmt.Appendf(content[:], "%q %q %d %d %d %t %t",
		group, source.Topic, source.Partition, source.Offset, source.UnixMilli, key == nil, value == nil))
}

// keyDigest identifies a key of a source partition whose records are sent for a group.
func keyDigest(group string, source replaytag.Origin, key []byte) digest {
	return sha256.Sum256(fmt.Appendf(nil, "%q %q %d %t %s", group, source.Topic, source.Partition, key == nil, key))
}
