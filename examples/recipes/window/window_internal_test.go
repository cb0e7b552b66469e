package window

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

var midnight = time.Date(2020, time.May, 1, 0, 0, 0, 0, time.UTC)

// visit returns the output of one visit, or why it is rejected.
func visit(t *testing.T, values *txnlooptest.Table[windows], page []byte, at time.Time) string {
	t.Helper()
	result, err := values.Replay(t.Context(), txnloop.Each(count), &kgo.Record{Key: page, Timestamp: at})
	require.NoError(t, err)
	if len(result.Rejected) > 0 {
		require.Empty(t, result.Output)
		return result.Rejected[0].Cause.Error()
	}
	require.Len(t, result.Output, 1)
	return fmt.Sprintf("%s %s", result.Output[0].Key, result.Output[0].Value)
}

func TestCountsAreExactAfterAnAbortAndARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := recipetest.New(t, txntest.InMemory(), txntest.SeedTopics(1, "visits", "hourly-visits", "bad-visits"))
		e.Write("visits", "/menu", "")
		stop := e.Start(Run)
		e.Await("hourly-visits", 1)
		e.AbortOnce()
		e.Write("visits", "/menu", "")
		e.Await("hourly-visits", 2)
		stop()
		e.Write("visits", "/menu", "") // is processed in the next hour, and still counts in this one
		<-time.After(time.Hour)
		e.Write("visits", "/menu", "")
		e.Start(Run)
		require.Equal(t, []string{"1", "2", "3", "1"}, e.Await("hourly-visits", 4))
	})
}

func TestLateVisitCountsUntilItsWindowIsClosed(t *testing.T) {
	values := txnlooptest.NewTable(state.JSON[windows]())
	for _, step := range []struct {
		page string
		at   time.Duration
		want string
	}{
		{"a", 10 * time.Minute, "a@2020-05-01T00:00:00Z 1"},
		{"a", 25*time.Hour - time.Second, "a@2020-05-02T00:00:00Z 1"},
		{"a", 20 * time.Minute, "a@2020-05-01T00:00:00Z 2"},
		{"a", 25 * time.Hour, "a@2020-05-02T01:00:00Z 1"},
		{"a", 30 * time.Minute, "the visit's window is closed"},
		{"b", 30 * time.Minute, "b@2020-05-01T00:00:00Z 1"},
	} {
		require.Equal(t, step.want, visit(t, values, []byte(step.page), midnight.Add(step.at)))
	}
}

func TestValueHasAtMost25Windows(t *testing.T) {
	values := txnlooptest.NewTable(state.JSON[windows]())
	for hour := range 100 {
		visit(t, values, []byte("a"), midnight.Add(time.Duration(hour)*time.Hour))
	}
	counts, _, err := values.Get([]byte("a"))
	require.NoError(t, err)
	require.Len(t, counts, 25)
}

func TestBadVisitClosesNoWindow(t *testing.T) {
	values, now := txnlooptest.NewTable(state.JSON[windows]()), time.Now()
	require.Contains(t, visit(t, values, nil, now), state.ErrNoKey.Error())
	require.Equal(t, "the timestamp is in the future", visit(t, values, []byte("a"), now.AddDate(1, 0, 0)))
	require.Regexp(t, `^a@\S+ 1$`, visit(t, values, []byte("a"), now))
}

// docs/recipes/window.md advises keeping the margin for future timestamps well below grace.
// The visits are dated in the past, so that the handler accepts the first one as it would with that margin.
func TestVisitAtTheMarginClosesTheCurrentWindowOnlyBeyondGrace(t *testing.T) {
	for margin, want := range map[time.Duration]string{
		time.Hour:    "a@2020-05-01T00:00:00Z 1",
		grace + size: "the visit's window is closed",
	} {
		values := txnlooptest.NewTable(state.JSON[windows]())
		visit(t, values, []byte("a"), midnight.Add(margin))
		require.Equal(t, want, visit(t, values, []byte("a"), midnight))
	}
}
