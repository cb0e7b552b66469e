package shareconsumer_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
)

func commitAfterClose(k *kit) *program {
	k.Helper()
	p := newProgram(k, true)
	p.begin(p.receive())
	p.close()
	p.commit()
	return p
}

func TestRecordsCommittedAfterCloseAreRedeliveredAndSkipped(t *testing.T) {
	each(t, func(k *kit) { commitAfterClose(k).successorSkips(2) })
}

// This is why the docs require a lag of zero before BumpGeneration.
func TestRecordsCommittedAfterCloseAreRepeatedInANewGeneration(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		p := commitAfterClose(k)
		_, err := shareconsumer.BumpGeneration(p.Ctx(), p.nc, "claims-"+p.group, p.group)
		require.NoError(p, err)
		again := p.poll(p.consumer(p.opts...), 2)
		require.Equal(p, map[string]int{"a": 1, "b": 1}, values(again))
	})
}
