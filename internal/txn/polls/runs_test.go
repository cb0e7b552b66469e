package polls_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/txn/polls"
)

var (
	input = coordinator.Partition{Topic: "in"}

	cooperative = []kgo.GroupBalancer{kgo.CooperativeStickyBalancer()}
	eager       = []kgo.GroupBalancer{kgo.RangeBalancer()}
	static      = polls.Balancing{Balancers: cooperative, IsStatic: true}
	mixed       = polls.Balancing{Balancers: []kgo.GroupBalancer{cooperative[0], eager[0]}}
)

// tenFrom returns a poll of ten records of input.
func tenFrom(first int64) polls.Poll {
	return polls.Poll{
		First: polls.Offsets{input.Topic: {0: {Offset: first}}},
		Next:  polls.Offsets{input.Topic: {0: {Offset: first + 10}}},
	}
}

// afterRebalance returns p as a poll of the next generation.
func afterRebalance(p polls.Poll) polls.Poll {
	p.Under.Generation++
	return p
}

func TestOnlyAConsumerThatMayKeepLostPartitionsHasRuns(t *testing.T) {
	runsWith := func(b polls.Balancing) *polls.Runs {
		return new(polls.RunTracker).Add(tenFrom(0), polls.Positions{}, b)
	}
	require.NotNil(t, runsWith(static))
	require.NotNil(t, runsWith(mixed))
	require.Nil(t, runsWith(polls.Balancing{Balancers: cooperative}))
	require.Nil(t, runsWith(polls.Balancing{Balancers: eager, IsStatic: true}))
}

func TestRunIsVerifiedOncePerGeneration(t *testing.T) {
	var tracker polls.RunTracker
	unverifiedIn := func(p polls.Poll) []coordinator.Partition {
		unverified, err := tracker.Add(p, polls.Positions{}, static).Unverified(p.Next)
		require.NoError(t, err)
		return unverified
	}
	first := tracker.Add(tenFrom(0), polls.Positions{}, static)
	require.Len(t, unverifiedIn(tenFrom(10)), 1)
	require.True(t, first.Verify(input, kgo.EpochOffset{Offset: 0}))
	require.Empty(t, unverifiedIn(tenFrom(20)))
	require.Len(t, unverifiedIn(afterRebalance(tenFrom(30))), 1)
}

func TestRunRestartsOnlyWithAnEagerBalancer(t *testing.T) {
	pollTwice := func(b polls.Balancing) error {
		var tracker polls.RunTracker
		first := tracker.Add(tenFrom(0), polls.Positions{}, b)
		tracker.Add(tenFrom(0), polls.Positions{}, b)
		_, err := first.Unverified(tenFrom(0).Next)
		return err
	}
	require.ErrorIs(t, pollTwice(mixed), polls.ErrRestarted)
	require.NoError(t, pollTwice(static))
}

func TestRewindSkipsCommittedRecordsOnce(t *testing.T) {
	committed := kgo.EpochOffset{Offset: 5}
	var tracker polls.RunTracker
	runs := tracker.Add(tenFrom(0), polls.Positions{}, static)
	require.False(t, runs.Verify(input, committed))
	require.Equal(t, committed, runs.Rewind(input, kgo.EpochOffset{Offset: 0}, polls.Positions{}))

	afterReset := tracker.Add(tenFrom(0), polls.Positions{}, static)
	require.True(t, afterReset.Verify(input, committed))
}
