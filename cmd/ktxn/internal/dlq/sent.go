package dlq

import (
	"crypto/sha256"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/replaytag"
)

// maxSent limits the memory of a replay to about 100 MB. Later letters are not remembered, so their repeats are sent.
const maxSent = 1_000_000

// Sent remembers which records one replay sends for which groups. A group that rejects a record twice, as after
// a rewind, writes two dead letters, and would process both copies. The zero value is ready for use.
//
// A letter may be added before its copy is committed, provided that the replay commits its letters in that
// order and stops at the first failure. The skip of a repeat is then never committed without the copy.
type Sent struct {
	letters map[digest]Place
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
	return s.add(sentKey(group, source, l.SourceKey(), l.Value), l.Place())
}

// AddCopy remembers that a stranded letter is sent again, as the given record. It reports no repeat, because
// a copy that is not sent again would stay stranded.
func (s *Sent) AddCopy(again *kgo.Record, letter Place) {
	if origin, ok := replaytag.OriginOf(again); ok {
		_ = s.add(sentKey(replaytag.AddresseeOf(again), origin, again.Key, again.Value), letter)
	}
}

func (s *Sent) add(key digest, letter Place) error {
	if first, ok := s.letters[key]; ok {
		return RepeatError{first}
	}
	if s.letters == nil {
		s.letters = make(map[digest]Place)
	}
	if len(s.letters) < maxSent {
		s.letters[key] = letter
	}
	return nil
}

func sentKey(group string, source replaytag.Origin, key, value []byte) digest {
	content := fingerprintOf(key, value, source.UnixMilli).content
	return sha256.Sum256(fmt.Appendf(content[:], "%q %q %d %d %d %t %t",
		group, source.Topic, source.Partition, source.Offset, source.UnixMilli, key == nil, value == nil))
}
