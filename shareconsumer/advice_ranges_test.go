package shareconsumer_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
)

func TestOneRangePerRecordCommitsAcrossATransactionMarker(t *testing.T) {
	embeddedAdding(t, func(p *adding) {
		p.transaction(kgo.TryCommit, "c")
		p.write("d")
		recs := p.poll(p.c, 2)
		require.Equal(p, recs[0].Offset+2, recs[1].Offset, "a marker lies between them")
		p.mustAbort(p.add(p.span(recs[0].Offset, recs[1].Offset)), shareconsumer.ErrNotHeld)

		require.NoError(p, p.s.Begin(p.Ctx()))
		require.NoError(p, p.add(rangesOf(recs)...))
		p.commit()
	})
}
