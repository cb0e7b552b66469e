package changelog

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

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
