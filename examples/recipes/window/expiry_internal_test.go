package window

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txntest"
)

// A window's first visit sets the value, and its last visit is almost a window younger and almost grace late.
func TestExpiryMustCoverTheWindowAndItsGrace(t *testing.T) {
	const longestOutage = 2 * time.Hour
	for expiry, want := range map[time.Duration][]string{
		grace / 2:    {"1", "1"},
		size + grace: {"1", "2"},
	} {
		synctest.Test(t, func(t *testing.T) {
			defer func(original *state.Table[windows]) { visits = original }(visits)
			visits = state.NewTable("visit-windows", state.JSON[windows](), state.ExpireAfter(expiry))
			e := recipetest.New(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "visits", "hourly-visits", "bad-visits"))
			last := time.Now().Truncate(size).Add(size - time.Minute)
			e.Write("visits", "/menu", "")
			stop := e.Start(Run)
			e.Await("hourly-visits", 1)
			stop()
			<-time.After(time.Until(last.Add(grace - time.Minute)))
			stop = e.Start(Run) // it frees what has expired
			<-time.After(time.Minute)
			stop()
			e.Produce(&kgo.Record{Topic: "visits", Key: []byte("/menu"), Timestamp: last})
			<-time.After(longestOutage)
			stop = e.Start(Run)
			defer stop()
			require.Equal(t, want, e.Await("hourly-visits", 2), "with an expiry of %v", expiry)
		})
	}
}

func TestCompactedInputLosesVisits(t *testing.T) {
	for policy, want := range map[string]int{"delete": 3, "compact": 2} {
		synctest.Test(t, func(t *testing.T) {
			e := recipetest.New(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "hourly-visits", "bad-visits"))
			_, err := kadm.NewClient(e.Client()).CreateTopic(t.Context(), 1, 1, map[string]*string{"cleanup.policy": &policy}, "visits")
			require.NoError(t, err)
			e.Write("visits", "/menu", "", "", "") // the last batch stands for the active segment
			<-time.After(time.Hour + time.Minute)  // txntest cleans its logs once an hour
			e.Start(Run)
			<-time.After(5 * time.Second)
			require.Len(t, e.Records("hourly-visits"), want, policy)
		})
	}
}
