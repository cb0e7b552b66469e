package offsetmeta

import (
	"encoding/binary"
	"errors"
	"math"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

const (
	gapsSection = "gaps"
	epochSize   = 4
)

var errGaps = errors.New("invalid list of gaps")

func encodeGaps(at int64, f scheduler.Finished) string {
	raw := binary.BigEndian.AppendUint32(nil, uint32(f.LeaderEpoch))
	for _, r := range f.Ranges {
		raw = binary.AppendUvarint(raw, uint64(r.From-at))
		raw = binary.AppendUvarint(raw, uint64(r.To-r.From))
		at = r.To
	}
	return encoding.EncodeToString(raw)
}

func decodeGaps(at int64, value string) (f scheduler.Finished, _ error) {
	raw, err := encoding.DecodeString(value)
	if err != nil || len(raw) <= epochSize {
		return f, errGaps
	}
	f.LeaderEpoch, raw = int32(binary.BigEndian.Uint32(raw)), raw[epochSize:]
	var bounds []int64
	for len(raw) > 0 {
		length, n := binary.Uvarint(raw)
		if n <= 0 || length > uint64(math.MaxInt64-at) || length == 0 && len(bounds) > 0 {
			return f, errGaps
		}
		at += int64(length)
		bounds, raw = append(bounds, at), raw[n:]
	}
	if len(bounds)%2 != 0 {
		return f, errGaps
	}
	for i := 1; i < len(bounds); i += 2 {
		f.Ranges = append(f.Ranges, scheduler.Range{From: bounds[i-1], To: bounds[i]})
	}
	return f, nil
}
