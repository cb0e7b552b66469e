package kafkatest

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The line is from the log of Kafka 4.4.0.
func TestFailedFenceCountsOnlyForItsIDAndEpoch(t *testing.T) {
	logged := []byte("01:02:35.340 WARN TransactionCoordinator - [TransactionCoordinator id=3] The coordinator failed to write an " +
		"epoch fence transition for producer torture-41 to the transaction log with error COORDINATOR_NOT_AVAILABLE. " +
		"The epoch was increased to 14 but not returned to the client\n")
	require.True(t, showsFailedFence(logged, "torture-41", 14))
	require.False(t, showsFailedFence(logged, "torture-4", 14))
	require.False(t, showsFailedFence(logged, "torture-41", 1))
}
