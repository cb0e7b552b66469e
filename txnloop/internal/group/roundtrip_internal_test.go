package group

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRoundTripIsThatOfTheSlowestBrokerWithRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms = time.Millisecond
		var r roundTrips
		deliver := func(node int32, took time.Duration) {
			r.noteResponse(node, took)
			r.noteRecords(node)
			r.noteRecords(node) // a second batch
		}
		r.noteResponse(0, 500*ms)
		require.Zero(t, r.slowest(), "an idle broker has only held the request")

		deliver(1, 64*ms)
		deliver(1, 400*ms)
		require.Equal(t, 65*ms, r.slowest(), "a wait for records raises it only slightly")
		deliver(2, 40*ms)
		deliver(1, 2*ms)
		require.Equal(t, 40*ms, r.slowest())

		time.Sleep(idleAfter) // the bubble's clock
		deliver(1, 2*ms)
		require.Equal(t, 2*ms, r.slowest())
	})
}
