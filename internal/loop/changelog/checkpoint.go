package changelog

import (
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/store"
)

// The names under which a checkpoint is stored. See docs/internals/formats.md.
const (
	// Section is the name of the checkpoint in a committed offset's metadata.
	Section = "state1"
	// Header is the key of the checkpoint in a changelog record's headers.
	Header = "__ktxn.state1"
)

// Width is the length of every checkpoint's text.
var Width = len(checkpoint{}.String())

// checkpoint says what a partition's table holds once the input has been processed up to some place.
type checkpoint struct {
	input
	place
	store.Summary
}

// input identifies the input topic, so that a restore notices if the topic was recreated or has gained partitions.
type input struct {
	idSum      uint32 // the checksum of the topic's ID; 0 if the topic has no ID
	partitions uint32 // how many partitions the topic has
}

func inputOf(topicID [16]byte, partitions int) input {
	in := input{partitions: uint32(partitions)}
	if topicID != [16]byte{} {
		in.idSum = crc32.ChecksumIEEE(topicID[:])
	}
	return in
}

// isOtherTopic reports whether both topic IDs are known, and differ.
func (in input) isOtherTopic(other input) bool {
	areKnown := in.idSum != 0 && other.idSum != 0
	return areKnown && in.idSum != other.idSum
}

// place says how far a partition of the input has been processed.
type place struct {
	offset  int64  // the group's offset, or negative if it has none
	gapsSum uint32 // the checksum of the finished ranges beyond offset; 0 if there are none
}

func placeOf(o scheduler.Offset) place {
	var bounds []byte
	for _, r := range o.Finished.Ranges {
		bounds = binary.BigEndian.AppendUint64(bounds, uint64(r.From))
		bounds = binary.BigEndian.AppendUint64(bounds, uint64(r.To))
	}
	return place{offset: o.Position.Offset, gapsSum: crc32.ChecksumIEEE(bounds)}
}

// checkpointBytes is the length of a checkpoint before its base64 encoding.
const checkpointBytes = 44

// String returns the text under which the checkpoint is stored.
func (c checkpoint) String() string {
	raw := make([]byte, 0, checkpointBytes)
	for _, n := range []uint32{c.idSum, c.partitions, c.gapsSum} {
		raw = binary.BigEndian.AppendUint32(raw, n)
	}
	for _, n := range []uint64{uint64(c.offset), uint64(c.Horizon), c.Keys, c.Sum} {
		raw = binary.BigEndian.AppendUint64(raw, n)
	}
	return base64.RawURLEncoding.EncodeToString(raw)
}

// parseCheckpoint returns nil if the text is not a checkpoint. Treating a damaged checkpoint as absent never makes a
// check pass which would otherwise fail, unless the table is empty.
func parseCheckpoint(text string) *checkpoint {
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || len(raw) != checkpointBytes {
		return nil
	}
	var c checkpoint
	order := binary.BigEndian
	c.idSum = order.Uint32(raw)
	c.partitions = order.Uint32(raw[4:])
	c.gapsSum = order.Uint32(raw[8:])
	c.offset = int64(order.Uint64(raw[12:]))
	c.Horizon = int64(order.Uint64(raw[20:]))
	c.Keys = order.Uint64(raw[28:])
	c.Sum = order.Uint64(raw[36:])
	return &c
}
