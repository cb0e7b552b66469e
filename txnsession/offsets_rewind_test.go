package txnsession_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// docs/reference/sessions.md advises calling Rewind after an abort.
func TestOnlyRewindRepeatsAnAbortedPoll(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		e.Write("tea")
		session := e.Initialized("biller")
		consumer := ordersMember(e, kgo.DisableAutoCommit())
		defer consumer.Close()
		polled := sendOnePoll(e, session, consumer)
		require.NoError(t, session.Abort(t.Context()))
		if isFollowed {
			polled.Rewind()
		}
		require.Equal(t, bubble.IfFollowed(isFollowed, "tea", ""), polledValues(e, consumer))
	})
}

// The order matters to a consumer that assigns its partitions itself. A group's member never rewinds forward.
// docs/reference/sessions.md advises rewinding the latest poll first.
func TestPollsOfOnePartitionAreRewoundLatestFirst(t *testing.T) {
	for name, isMember := range map[string]bool{"member": true, "assigned": false} {
		t.Run(name, func(t *testing.T) {
			bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
				e.Write("tea", "cake")
				opts := append(e.Cluster.Opts(), kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
				if isMember {
					opts = append(opts, kgo.ConsumerGroup("g"), kgo.DisableAutoCommit())
				}
				consumer, err := kgo.NewClient(opts...)
				require.NoError(t, err)
				defer consumer.Close()
				session := e.Initialized("biller")
				require.NoError(t, session.Begin(t.Context()))
				polls := make([]txnsession.Polled, 2)
				for i := range polls {
					polls[i] = txnsession.PolledBy(consumer, consumer.PollRecords(t.Context(), 1))
					require.NoError(t, session.SendOffsets(t.Context(), polls[i].Offsets, bubble.IfFollowed(isMember, polls[i].Group, txnsession.Unfenced("g"))))
				}
				require.NoError(t, session.Abort(t.Context()))
				if isFollowed {
					slices.Reverse(polls)
				}
				for _, polled := range polls {
					polled.Rewind()
				}
				require.Equal(t, bubble.IfFollowed(isFollowed || isMember, "tea cake", "cake"), polledValues(e, consumer))
			})
		})
	}
}

// docs/recipes/consumer-group.md advises neither rewinding nor polling after an unknown outcome.
func TestRewindOrPollAfterAnUnknownOutcomeRepeatsOrSkipsOrders(t *testing.T) {
	for name, isCommitted := range map[string]bool{"rewind after a commit": true, "poll after an abort": false} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				e.Write("tea")
				consumer := ordersMember(e, kgo.DisableAutoCommit())
				defer consumer.Close()
				session := e.Initialized("biller")
				polled := sendOnePoll(e, session, consumer)
				lost := e.Cut(kmsg.EndTxn, map[bool]txntest.Action{true: txntest.CutAfter, false: txntest.CutBefore}[isCommitted])
				require.True(t, txnsession.IsOutcomeUnknown(session.Commit(e.Within(time.Second))))
				lost.Remove()
				e.Initialized("biller") // ends the transaction

				offsets, err := kadm.NewClient(consumer).FetchOffsets(kadm.RequireStable(t.Context()), "g")
				require.NoError(t, err)
				require.Equal(t, isCommitted, offsets["orders"][0].At > 0)
				if isCommitted {
					polled.Rewind()
				}
				require.Equal(t, isCommitted, polledValues(e, consumer) == "tea")
			})
		})
	}
}
