package txntest_test

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestShareDeliversFewerRecordsNearTheLimit(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		for i := range 8 {
			be.produce(strconv.Itoa(i))
		}
		for n := int16(1); n <= 3; n++ {
			require.Equal(t, []got{{0, 0, 7, n}}, a.await(), "far from the limit")
			require.Zero(t, a.ack(ack{0, 7, []int8{release}}))
		}
		be.produce("8")
		require.Equal(t, []got{{0, 0, 3, 4}}, a.await(), "half of the first fetch")
		require.Zero(t, a.ack(ack{0, 1, []int8{accept}}, ack{2, 3, []int8{release}}))
		require.Equal(t, []got{{0, 2, 2, 5}}, a.await(), "a last delivery comes alone")
		require.Equal(t, []got{{0, 3, 3, 5}}, a.await())
		require.Equal(t, []got{{0, 4, 7, 4}}, a.await(), "new records wait for another fetch")
		require.Equal(t, []got{{0, 8, 8, 1}}, a.await())
	})
}
