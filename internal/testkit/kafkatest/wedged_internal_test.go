package kafkatest

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyTheCoordinatorsExceptionSinceTheLastStartShowsAWedgedNode(t *testing.T) {
	const (
		started   = "INFO KafkaRaftServer - Kafka Server started\n"
		applying  = "ERROR LoggingFaultHandler - Encountered metadata application fault\n"
		exception = "java.lang.IllegalStateException: TransactionalId id failed transition\n"
	)
	require.True(t, showsWedged([]byte(started+applying+exception)))
	require.False(t, showsWedged([]byte(started+applying+exception+started)))
	require.False(t, showsWedged([]byte(started+applying+"java.io.IOException\n")))
	require.False(t, showsWedged([]byte(started+"ERROR KafkaApis - Unexpected error handling request\n"+exception)))
}
