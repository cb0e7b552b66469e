package group

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

const (
	testBatchBytes = 16 << 10
	mib            = 1 << 20
)

// withSizer passes a sizer for the default buffer to test. Its client never connects.
func withSizer(t *testing.T, test func(*testing.T, *fetchSizer), opts ...kgo.Opt) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		cl, err := kgo.NewClient(append(opts, kgo.DisableClientMetrics())...)
		require.NoError(t, err)
		defer cl.Close()
		s := newFetchSizer(64 * mib)
		s.control(cl, cl.OptValue(kgo.FetchMinBytes).(int32))
		test(t, s)
	})
}

func (s *fetchSizer) receive(node int32, wireBytes int64, expansion int) {
	s.noteResponse(node, wireBytes)
	for range wireBytes / testBatchBytes {
		s.noteBatch(kgo.FetchBatchMetrics{CompressedBytes: testBatchBytes - batchHeaderBytes, UncompressedBytes: expansion * testBatchBytes})
	}
}

func TestResponsesAreSmallUntilTheirExpansionIsKnown(t *testing.T) {
	withSizer(t, func(t *testing.T, s *fetchSizer) {
		assert.EqualValues(t, mib/2, s.limits.response)
		s.receive(0, mib/2, 4)
		assert.Equal(t, fetchLimits{response: 4 * mib, part: mib}, s.limits)
		s.follow(scheduler.Fetch{AllowsLargeResponses: true})
		assert.EqualValues(t, 8*mib, s.limits.response)
		time.Sleep(sizingPeriod) // the bubble's clock
		s.receive(0, 0, 0)
		assert.EqualValues(t, mib/2, s.limits.response, "after a quiet time")
	})
}

func TestResponsesFitTheTopicThatCompressesBest(t *testing.T) {
	withSizer(t, func(t *testing.T, s *fetchSizer) {
		s.receive(0, mib, 16)
		for range 2 {
			s.receive(0, 8*mib, 1)
			assert.EqualValues(t, mib, s.limits.response)
			time.Sleep(sizingPeriod) // the bubble's clock
		}
		s.receive(0, 8*mib, 1)
		assert.EqualValues(t, 16*mib, s.limits.response, "once that topic has no backlog")
	})
}

func TestAFewBatchesOfZerosLeaveResponsesLarge(t *testing.T) {
	withSizer(t, func(t *testing.T, s *fetchSizer) {
		s.noteBatch(kgo.FetchBatchMetrics{CompressedBytes: 100, UncompressedBytes: mib / 2})
		s.receive(0, 8*mib, 1)
		assert.Greater(t, s.limits.response, int64(8*mib))
		for range 5 {
			s.noteBatch(kgo.FetchBatchMetrics{CompressedBytes: 100, UncompressedBytes: mib})
		}
		s.receive(0, 8*mib, 1)
		assert.GreaterOrEqual(t, s.limits.response, int64(mib/2))
	})
}

func TestBusyBrokersShareTheMemoryForResponses(t *testing.T) {
	withSizer(t, func(t *testing.T, s *fetchSizer) {
		s.receive(0, 2*mib, 1)
		for node := range int32(3) {
			s.receive(node, testBatchBytes, 1)
		}
		assert.EqualValues(t, 16*mib, s.limits.response)
		s.receive(1, 4*mib, 1)
		assert.EqualValues(t, 8*mib, s.limits.response)
		for node := range int32(12) {
			s.receive(node, 0, 0)
		}
		assert.EqualValues(t, 4*mib, s.limits.response, "a burst may come from all twelve")
	})
}

func TestPartsAreWholeBatches(t *testing.T) {
	withSizer(t, func(t *testing.T, s *fetchSizer) {
		s.receive(0, mib, 4)
		for limit, batches := range map[scheduler.PartLimit]int64{
			{}: 64, {Bytes: 48 * mib}: 64, {Bytes: mib + 1000}: 16, {Bytes: 1}: minBatchesPerPart, {Bytes: 1, IsStrict: true}: 1,
		} {
			s.follow(scheduler.Fetch{Parts: limit})
			assert.Equal(t, batches*testBatchBytes, s.limits.part, "%+v", limit)
			decoded := s.expectedPart()
			assert.Equal(t, 4*s.limits.part, decoded)
		}
	})
}

func TestLimitsStayWithinThoseOfTheApplication(t *testing.T) {
	withSizer(t, func(t *testing.T, s *fetchSizer) {
		assert.Equal(t, fetchLimits{response: mib, part: 1000}, s.limits)
		s.receive(0, 2*mib, 1)
		assert.Equal(t, fetchLimits{response: 2 * mib, part: 1000}, s.limits)
		s.client.UpdateFetchMaxBytes(50*mib, 2*mib)
		s.receive(0, 2*mib, 2)
		assert.Equal(t, fetchLimits{response: 8 * mib, part: 2 * mib}, s.limits)
	}, kgo.FetchMinBytes(mib), kgo.FetchMaxBytes(2*mib), kgo.FetchMaxPartitionBytes(1000))
}
