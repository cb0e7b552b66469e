package markerrepair

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOutputsForgetTopicsThatAreNotWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o outputs
		for i := range 3 * maxOutputs {
			o.add("steady")
			o.add(fmt.Sprint(i))
			time.Sleep(time.Second) //nolint:forbidigo // in a bubble
		}
		require.LessOrEqual(t, len(o.list()), maxOutputs)
		require.Subset(t, o.list(), []string{"steady", fmt.Sprint(3*maxOutputs - 1)})
		time.Sleep(keepOutputsFor) //nolint:forbidigo // in a bubble
		o.add("steady")
		require.Equal(t, []string{"steady"}, o.list())
	})
}
