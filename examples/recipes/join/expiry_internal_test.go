package join

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/ktxn/ktxn/state"
)

func TestExpiryMustCoverTheWaitAndAnOutage(t *testing.T) {
	const longestWait, longestOutage = time.Minute, 10 * time.Minute
	for expiry, want := range map[time.Duration][]string{
		longestWait:                 nil,
		longestWait + longestOutage: {`{"order":"tea","payment":250}`},
	} {
		synctest.Test(t, func(t *testing.T) {
			defer func(original *state.Table[pair]) { waiting = original }(waiting)
			waiting = state.NewTable("orders-waiting", state.JSON[pair](), state.ExpireAfter(expiry))
			e := newEnv(t)
			e.Write("orders", "1", `"tea"`)
			stop := e.Start(Run)
			<-time.After(longestWait / 2)
			stop()
			e.Write("payments", "1", "250")
			<-time.After(longestOutage)
			stop = e.Start(Run)
			<-time.After(10 * time.Second)
			stop()
			require.Equal(t, want, e.Values("paid-orders"), "with an expiry of %v", expiry)
			require.Empty(t, e.Records("bad-order-events"))
		})
	}
}

func TestCompactedEventsLoseAnOrder(t *testing.T) {
	for policy, want := range map[string]int{"delete": 1, "compact": 0} {
		synctest.Test(t, func(t *testing.T) {
			e := newEnv(t)
			_, err := kadm.NewClient(e.Client()).AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "cleanup.policy", Value: &policy}}, "order-events")
			require.NoError(t, err)
			e.Write("order-events", "1", `{"order":"tea"}`, `{"payment":250}`, "{}") // the last batch stands for the active segment
			<-time.After(time.Hour + time.Minute)                                    // txntest cleans its logs once an hour
			e.Start(Run)
			<-time.After(5 * time.Second)
			require.Len(t, e.Records("paid-orders"), want, policy)
		})
	}
}
