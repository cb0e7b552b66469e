package polls_test

import (
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/txn/polls"
)

func TestOnlyATrackedConsumerHasAHistory(t *testing.T) {
	tracked := new(kgo.Client)
	history := polls.Track(tracked)
	require.Same(t, history, polls.Track(tracked))
	require.Same(t, history, polls.Find(tracked))
	require.Nil(t, polls.Find(new(kgo.Client)))
	require.Nil(t, polls.Find(nil))
}

func TestHistoryIsCollectedWithItsConsumer(t *testing.T) {
	history := weak.Make(polls.Track(new(kgo.Client)))
	require.Eventually(t, func() bool {
		runtime.GC()
		return history.Value() == nil
	}, 30*time.Second, time.Millisecond)
}
