package claimlog_test

import (
	"encoding/hex"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

func drawRanges(t *rapid.T, floor int64) (rs claimlog.Ranges) {
	for range rapid.IntRange(0, 4).Draw(t, "ranges") {
		first := floor + rapid.Int64Range(0, 1<<40).Draw(t, "first")
		rs.Add(claimlog.Range{First: first, Last: first + rapid.Int64Range(0, 1000).Draw(t, "length")})
	}
	return rs
}

func drawPartition(t *rapid.T) claimlog.Partition {
	return claimlog.Partition{TopicID: [16]byte(rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(t, "topic")), Index: rapid.Int32Range(0, 1<<31-1).Draw(t, "partition")}
}

func TestRecordsAreReadAsTheyWereWritten(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var r claimlog.Record
		if rapid.Bool().Draw(t, "claim") {
			r.Claim = &claimlog.Claim{Group: rapid.String().Draw(t, "group"), Generation: rapid.Int64Range(0, 9).Draw(t, "generation"), Records: map[claimlog.Partition]claimlog.Ranges{}}
			for range rapid.IntRange(0, 3).Draw(t, "partitions") {
				r.Claim.Records[drawPartition(t)] = drawRanges(t, 0)
			}
		}
		for range rapid.IntRange(0, 2).Draw(t, "groups") {
			if r.Checkpoint == nil {
				r.Checkpoint, r.Covers = make(map[string]claimlog.Done), rapid.Int64Min(0).Draw(t, "covers")
			}
			done := claimlog.Done{Generation: rapid.Int64Range(0, 9).Draw(t, "generation"), Partitions: map[claimlog.Partition]claimlog.DoneOffsets{}}
			for range rapid.IntRange(0, 3).Draw(t, "partitions") {
				floor := rapid.Int64Range(0, 1<<62).Draw(t, "floor")
				done.Partitions[drawPartition(t)] = claimlog.DoneOffsets{Floor: floor, Above: drawRanges(t, floor), Finished: rapid.Int64Min(0).Draw(t, "finished")}
			}
			r.Checkpoint[rapid.String().Draw(t, "group")] = done
		}
		got, err := claimlog.Decode(r.Encode())
		require.NoError(t, err)
		require.Equal(t, r, got)
	})
}

const (
	topic7  = " 07000000000000000000000000000000 "
	topic8  = " 08000000000000000000000000000000 "
	largest = " ffffffffffffffff7f "
)

// format1 has bytes that are in logs. They mean the same in every later release: add cases, and
// change none.
var format1 = map[string]struct {
	bytes  string
	record claimlog.Record
}{
	"nothing":             {"01 00", claimlog.Record{}},
	"an empty checkpoint": {"01 02 09 00", claimlog.Record{Checkpoint: map[string]claimlog.Done{}, Covers: 9}},
	"a claim": {
		"01 01 0167 02 03" + // format, flags, group, generation, partitions
			topic7 + "03 02 0504 0300" + // partition, ranges, and distance and length of each
			topic7 + "c801 01 0000" +
			topic8 + "00 01 ac02f303",
		claimlog.Record{Claim: &claimlog.Claim{Group: "g", Generation: 2, Records: map[claimlog.Partition]claimlog.Ranges{
			part:                               {{5, 9}, {12, 12}},
			{TopicID: [16]byte{7}, Index: 200}: {{0, 0}},
			{TopicID: [16]byte{8}}:             {{300, 799}},
		}}},
	},
	"a checkpoint": {
		"01 02 e807 02" + // format, flags, covers, groups
			"0167 02 01" + // group, generation, partitions
			topic7 + "03 0a 0c 02 01a102 0200" + // partition, floor, finished, ranges
			"0168 05 00",
		claimlog.Record{Covers: 1000, Checkpoint: map[string]claimlog.Done{
			"g": {Generation: 2, Partitions: map[claimlog.Partition]claimlog.DoneOffsets{part: {Floor: 10, Finished: 12, Above: claimlog.Ranges{{11, 300}, {302, 302}}}}},
			"h": {Generation: 5, Partitions: map[claimlog.Partition]claimlog.DoneOffsets{}},
		}},
	},
	"both": {
		"01 03 0167 00 01" + topic7 + "03 01 0504" +
			"09 01 0167 00 01" + topic7 + "03 04 05 00",
		claimlog.Record{Claim: claimOf(claimlog.Range{First: 5, Last: 9}), Covers: 9, Checkpoint: map[string]claimlog.Done{
			"g": {Partitions: map[claimlog.Partition]claimlog.DoneOffsets{part: {Floor: 4, Finished: 5}}},
		}},
	},
	"the largest offset": {
		"01 01 0167 00 01" + topic7 + "03 01 00" + largest,
		claimlog.Record{Claim: claimOf(claimlog.Range{First: 0, Last: math.MaxInt64})},
	},
}

var notRecords = map[string]string{
	"a later format":              "02 00",
	"an unknown flag":             "01 04",
	"bytes after the end":         "01 00 00",
	"more groups than bytes":      "01 02 00" + largest,
	"a number beyond int64":       "01 02 80808080808080808001 00",
	"a partition beyond int32":    "01 01 0167 00 01" + topic7 + "8080808008 00",
	"a range ends beyond int64":   "01 01 0167 00 01" + topic7 + "03 01 01" + largest,
	"a range begins beyond int64": "01 01 0167 00 01" + topic7 + "03 02 0100" + largest + "00",
}

func fromHex(t testing.TB, text string) []byte {
	value, err := hex.DecodeString(strings.ReplaceAll(text, " ", ""))
	require.NoError(t, err)
	return value
}

func TestFormatOfRecordsStays(t *testing.T) {
	for name, c := range format1 {
		got, err := claimlog.Decode(fromHex(t, c.bytes))
		require.NoError(t, err, name)
		require.Equal(t, c.record, got, name)
		require.Equal(t, fromHex(t, c.bytes), c.record.Encode(), "%s: the encoder must write the stored format", name)
	}
}

// A claim log has these bytes when group g has verified a partition up to offset 10.
func TestFormatOfRedeliveredOffsetsStays(t *testing.T) {
	stored := fromHex(t, "01 02 00 01"+ // format, flags, covers, groups
		"1a 00 766572696669656431 00 00 726564656c69766572656431 00 67 00 01"+ // the name, generation, partitions
		topic7+"03 0a 00 00") // partition, floor, finished, ranges
	r, err := claimlog.Decode(stored)
	require.NoError(t, err)
	v := claimlog.NewView(0, 0)
	v.Record(0, -1, r)
	offset, _ := v.Redelivered("g", part)
	require.Equal(t, int64(10), offset)
	require.Equal(t, stored, claimlog.RedeliveredRecord("g", map[claimlog.Partition]int64{part: 10}).Encode())
}

func TestFormatOfForgottenOffsetsStays(t *testing.T) {
	stored := fromHex(t, "01 02 00 01"+ // format, flags, covers, groups
		"18 00 766572696669656431 00 00 666f72676f7474656e31 00 67 00 01"+ // the name, generation, partitions
		topic7+"03 0a 00 00") // partition, floor, finished, ranges
	r, err := claimlog.Decode(stored)
	require.NoError(t, err)
	v := claimlog.NewView(0, 0)
	v.Record(0, -1, r)
	offset, _ := v.Forgotten("g", part)
	require.Equal(t, int64(10), offset)
	require.Equal(t, stored, claimlog.ForgottenRecord("g", map[claimlog.Partition]int64{part: 10}).Encode())
}

func TestFormatOfNotesStays(t *testing.T) {
	stored := fromHex(t, "01 02 00 01"+ // format, flags, covers, groups
		"01 67 00 01"+ // "g", generation, partitions
		topic7+"03 00 00 01 05 02") // partition, floor, finished, ranges
	r, err := claimlog.Decode(stored)
	require.NoError(t, err)
	v := claimlog.NewView(0, 0)
	v.Record(0, -1, r)
	noted := claimlog.Ranges{{First: 5, Last: 7}}
	require.Equal(t, noted, v.Done("g", part, claimlog.Ranges{{First: 0, Last: 9}}))
	require.Equal(t, stored, claimlog.NoteRecord("g", map[claimlog.Partition]claimlog.Ranges{part: noted}).Encode())
}

func TestFormatOfVerifiedOffsetsStays(t *testing.T) {
	released := fromHex(t, "01 02 00 01"+ // format, flags, covers, groups
		"0c 00 766572696669656431 00 67 00 01"+ // "\x00verified1\x00g", generation, partitions
		topic7+"03 0a 00 00") // partition, floor, finished, ranges
	r, err := claimlog.Decode(released)
	require.NoError(t, err)
	v := claimlog.NewView(0, 0)
	v.Record(0, -1, r)
	offset, ok := v.Verified("g", part)
	require.True(t, ok)
	require.Equal(t, int64(10), offset)
	require.Equal(t, released, claimlog.VerifiedRecord("g", 0, map[claimlog.Partition]int64{part: 10}).Encode())
}

func TestDecodeRejectsMalformedRecords(t *testing.T) {
	for name, text := range notRecords {
		_, err := claimlog.Decode(fromHex(t, text))
		require.Error(t, err, name)
	}
	for name, c := range format1 {
		value := fromHex(t, c.bytes)
		for n := range value {
			_, err := claimlog.Decode(value[:n])
			require.Error(t, err, "the first %d bytes of %s", n, name)
		}
	}
}

// Whatever Decode accepts can be written again, and so can the checkpoint of a view that has read
// it. A checkpoint that cannot be decoded would stop all members.
func FuzzDecode(f *testing.F) {
	for _, c := range format1 {
		f.Add(fromHex(f, c.bytes))
	}
	for _, text := range notRecords {
		f.Add(fromHex(f, text))
	}
	f.Add(fromHex(f, "01 01 0167 00 01"+topic7+"03 02 0000 00"+largest)) // the ranges overlap
	f.Fuzz(func(t *testing.T, value []byte) {
		r, err := claimlog.Decode(value)
		if err != nil {
			return
		}
		again, err := claimlog.Decode(r.Encode())
		require.NoError(t, err)
		require.Equal(t, r, again)

		v := claimlog.NewView(0, 0)
		v.Record(0, 1, r)
		v.Record(1, 1, again)
		v.Marker(2, 1, true)
		checkpoint := encodedCheckpoint(v)
		again, err = claimlog.Decode(checkpoint)
		require.NoError(t, err)
		require.Equal(t, checkpoint, again.Encode())
	})
}
