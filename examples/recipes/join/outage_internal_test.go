package join

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/outage"
)

func TestBrokerOutageJoinsEachOrderOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEnv(t)
		e.Write("order-events", "1", `{"order":"tea"}`) // directly, so that the outage hits both loops
		e.Write("payments", "1", "250")
		outage.Brokers(t, e.Cluster, kmsg.EndTxn, outage.PastTimeouts)
		e.Start(Run)
		<-time.After(outage.PastTimeouts + time.Minute)
		require.Equal(t, []string{`{"order":"tea","payment":250}`}, outage.Committed(t, e.Cluster, "paid-orders"))
		require.Empty(t, waitingKeys(e))
		require.Empty(t, e.Records("bad-order-events"))
	})
}
