package offsetmeta_test

import (
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/loop/offsetmeta"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// Every later release must read these.
const (
	golden             = "ktxn/1;AQIDBAUGBwgJCgsMDQ4PEAAAAAAAAAAH;gaps=AAAAAwENAqwC;d55d7a7a"
	goldenWithSections = "ktxn/1;AQIDBAUGBwgJCgsMDQ4PEAAAAAAAAAAH;gaps=AAAAAwENAqwC;a=;db2=x=1;eb87c77a"
)

const head = "ktxn/1;AQIDBAUGBwgJCgsMDQ4PEAAAAAAAAAAH"

func sealed(text string) string {
	return fmt.Sprintf("%s;%08x", text, crc32.ChecksumIEEE([]byte(text)))
}

func TestGolden(t *testing.T) {
	for text, sections := range map[string]map[string]string{golden: {}, goldenWithSections: {"a": "", "db2": "x=1"}} {
		want := offsetmeta.Metadata{
			TopicID: [16]byte{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16}, Offset: 7, Sections: sections,
			Finished: scheduler.Finished{LeaderEpoch: 3, Ranges: []scheduler.Range{{From: 8, To: 21}, {From: 23, To: 323}}},
		}
		require.Equal(t, text, want.Encode())
		for _, stored := range []string{text, "\ufeff " + text + "\r\n"} {
			got, err := offsetmeta.Decode(stored)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
	}
	page, err := os.ReadFile("../../../docs/internals/formats.md")
	require.NoError(t, err)
	require.Contains(t, string(page), golden)
}

func TestForeignTextIsIgnored(t *testing.T) {
	for _, text := range []string{"", "ktxn", "ktxn/", "ktxn/1-5f0e1c1a-member", `{"version":1}`, "\xff"} {
		m, err := offsetmeta.Decode(text)
		require.NoError(t, err, text)
		require.Empty(t, m.Encode(), text)
	}
}

func TestUnreadableTextIsRejected(t *testing.T) {
	_, err := offsetmeta.Decode("ktxn/2;anything")
	require.ErrorIs(t, err, offsetmeta.ErrVersion)
	damaged := []string{sealed("ktxn/1"), sealed("ktxn/1;AA"), sealed("ktxn/1;________________________________")}
	for _, sections := range []string{"", "a", "A=1", "a=1;a=1", "gaps=!", "gaps=AAAAAA", "gaps=AAAAAAE", "gaps=AAAAAAEA", "gaps=AAAAAAEBAAE", "gaps=AAAAAAGA", "gaps=AAAAAAH__________38"} {
		damaged = append(damaged, sealed(head+";"+sections))
	}
	for i := len("ktxn/1;"); i < len(golden); i++ {
		damaged = append(damaged, golden[:i], golden[:i]+string(golden[i]^1)+golden[i+1:])
	}
	for _, text := range damaged {
		_, err := offsetmeta.Decode(text)
		require.ErrorIs(t, err, offsetmeta.ErrDamaged, text)
	}
}

// Whatever is accepted survives a round trip, and does not grow when the offset advances.
func FuzzDecode(f *testing.F) {
	f.Add(golden[:len(golden)-9], int64(10))
	f.Add(goldenWithSections[:len(goldenWithSections)-9], int64(1000))
	f.Fuzz(func(t *testing.T, text string, later int64) {
		_, _ = offsetmeta.Decode(text)
		m, err := offsetmeta.Decode(sealed(text))
		if err != nil || m.IsEmpty() {
			return
		}
		again, err := offsetmeta.Decode(m.Encode())
		require.NoError(t, err)
		require.Equal(t, m, again)
		again.Offset = max(m.Offset, later)
		again.Finished = m.Finished.Within(again.Offset, math.MaxInt64)
		require.LessOrEqual(t, len(again.Encode()), len(m.Encode()))
	})
}
