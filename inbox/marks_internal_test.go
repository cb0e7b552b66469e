package inbox

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/loop/offsetmeta"
)

// With another hash, an upgrade would repeat the effects of redelivered records. The values were computed
// from the format's description, without this package.
func TestHashKeepsFormatVersion1(t *testing.T) {
	at := time.UnixMilli(1700000000123)
	for want, r := range map[int64]*kgo.Record{
		-6021399817874268867: {Timestamp: at, Key: []byte("key"), Value: []byte("value")},
		6485605712142669988:  {Timestamp: at},
		7719594887263988942:  {Timestamp: at, Key: []byte{}},
		-6053448528645499926: {Timestamp: at, Value: []byte{}},
		-402683359025233387:  {Timestamp: time.UnixMilli(-1), Key: []byte("ke"), Value: []byte("yvalue")},
	} {
		require.Equal(t, want, hashOf(r))
		r.Headers = []kgo.RecordHeader{{Key: "traceparent"}}
		require.Equal(t, want, hashOf(r))
	}
}

// Groups have this text in their offsets' metadata. If the section were not found, a restored database would go unnoticed.
func TestLastMarkKeepsFormatVersion1(t *testing.T) {
	const released = "ktxn/1;AQIDBAUGBwgJCgsMDQ4PEAAAAAAAAAAH;inbox1=AAAAAAAAAAb__________gAGCiQYICJAAQ;7a62622e"
	m, err := offsetmeta.Decode(released)
	require.NoError(t, err)
	want := lastMark{mark: mark{"orders", 3, 6, -2}, at: time.UnixMicro(1700000000123456), isInOrder: true}
	require.Equal(t, &want, decodeLastMark(partition{"orders", 3}, m.Sections[loopcall.NoteSection]))
	require.Equal(t, m.Sections["inbox1"], want.encode())
}

// Tables hold this hash in a floor, and the reader finds a floor only by its hash.
func TestFloorKeepsFormatVersion1(t *testing.T) {
	topicID := [16]byte{0x81, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16}
	require.Equal(t, floorHash(-0x77f7f7f7f7f7f7e8), floorHashOf(topicID))
}

// Tables hold this twin. The reader is a SQL condition, and this module has no driver to run it.
func TestTwinKeepsFormatVersion1(t *testing.T) {
	require.Equal(t, []mark{{"orders", 3, 7, 6021399817874268866}}, twinsOf([]mark{{"orders", 3, 7, -6021399817874268867}}))
	require.Contains(t, ownTx{box: new(Box)}.visited(0, 7).Template, `twin."offset" = m."offset" AND twin.hash_v1 = -1 - m.hash_v1`)
}

// A table keeps such a row if a process dies during a trial.
func TestTrialRowKeepsFormatVersion1(t *testing.T) {
	const released = `"group" = '' AND topic = '(isolation v1)' AND "partition" = 0 AND "offset" = ? AND hash_v1 = 0`
	require.Equal(t, released, trialRow)
}
