package changelog

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/offsetmeta"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/store"
)

const documented = "AAAAAAAAAAMAAAAAAAAAAAAAAAcAAAAAAAAAAAAAAAAAAAABfc2pI0v1SKQ"

func TestTheCheckpointHasItsDocumentedFormat(t *testing.T) {
	s := store.New(0, nil)
	s.Load([]*kgo.Record{{Key: []byte("a"), Value: []byte("1")}}, 1)
	c := checkpoint{inputOf([16]byte{}, 3), placeOf(scheduler.Offset{Position: scheduler.Position{Offset: 7}}), s.Contents().Summary}
	require.Equal(t, documented, c.String())
	require.Equal(t, &c, parseCheckpoint(documented))
	require.Len(t, documented, Width)

	page, err := os.ReadFile("../../../docs/internals/formats.md")
	require.NoError(t, err)
	require.Contains(t, string(page), documented)
}

// Groups and changelogs hold this checkpoint under these names. No field is 0, so that each must be read from its place.
func TestReleasedCheckpointIsFoundInMetadataAndHeader(t *testing.T) {
	const (
		text     = "CUyA8QAAAAM6vg2mAAAAAAAAAAcAAAGLz-VoewAAAAAAAAACAQIDBAUGBwg"
		metadata = "ktxn/1;AQIDBAUGBwgJCgsMDQ4PEAAAAAAAAAAH;state1=" + text + ";4f700dc6"
	)
	m, err := offsetmeta.Decode(metadata)
	require.NoError(t, err)
	want := &checkpoint{
		inputOf(m.TopicID, 3),
		placeOf(scheduler.Offset{Position: scheduler.Position{Offset: 7}, Finished: scheduler.Finished{Ranges: []scheduler.Range{{From: 8, To: 21}}}}),
		store.Summary{Horizon: 1700000000123},
	}
	want.Keys, want.Sum = 2, 0x0102030405060708
	require.Equal(t, want, parseCheckpoint(m.Sections[Section]))
	got, _ := lastCheckpoint([]*kgo.Record{{Headers: []kgo.RecordHeader{{Key: "__ktxn.state1", Value: []byte(text)}}}})
	require.Equal(t, want, got)
}

func FuzzParseCheckpoint(f *testing.F) {
	for _, text := range []string{documented, documented + "A", documented[1:], "\ufeff" + documented, documented + "\r\n", ""} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if c := parseCheckpoint(text); c != nil {
			require.Equal(t, c, parseCheckpoint(c.String()))
		}
	})
}
