package once

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kadm"
)

func TestAbortCountsOnceItIsCompleteWhoeverHasCausedIt(t *testing.T) {
	open := kadm.DescribedTransaction{State: "Ongoing", ProducerEpoch: 4}
	for _, c := range []struct {
		state string
		epoch int16
		want  bool
	}{
		{"Ongoing", 4, false},
		{"PrepareEpochFence", 5, false},
		{"PrepareAbort", 5, false},
		{"CompleteAbort", 5, true},
		{"Empty", 6, true},
		{"Ongoing", 6, true},
	} {
		assert.Equal(t, c.want, isAborted(open, kadm.DescribedTransaction{State: c.state, ProducerEpoch: c.epoch}), "%s at epoch %d", c.state, c.epoch)
	}
}
