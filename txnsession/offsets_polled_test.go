package txnsession_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// member returns a consumer of the group "g".
func (k *kit) member(opts ...kgo.Opt) *kgo.Client {
	k.Helper()
	cl := k.kgo(append([]kgo.Opt{kgo.ConsumerGroup("g"), kgo.ConsumeTopics(k.Topic),
		kgo.HeartbeatInterval(50 * time.Millisecond), kgo.DisableAutoCommit()}, opts...)...)
	k.Cleanup(cl.CloseAllowingRebalance)
	return cl
}

// fill writes one record into each partition.
func (k *kit) fill(value string) {
	k.Helper()
	for p := range int32(4) {
		k.produceOutside(k.Topic, p, fmt.Sprint(value, " ", p))
	}
}

// While one member works on its records, another joins, processes some of them too and leaves.
// Each record takes effect once, whatever balances the group, and also if PolledBy was called
// only after the first rebalance.
func TestPolledAcrossRebalances(t *testing.T) {
	t.Parallel()
	for name, balancer := range map[string]kgo.GroupBalancer{"eager": kgo.StickyBalancer(), "cooperative": kgo.CooperativeStickyBalancer()} {
		for _, late := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, late %v", name, late), func(t *testing.T) {
				t.Parallel()
				onTV2(t, func(_ *testing.T, k *kit) { polledAcrossRebalances(k, balancer, late) })
			})
		}
	}
}

func polledAcrossRebalances(k *kit, balancer kgo.GroupBalancer, late bool) {
	k.fill("order")
	slow := k.member(kgo.Balancers(balancer))
	var fetched []kgo.Fetches
	var polled []txnsession.Polled
	for n := 0; n < 4; {
		f := slow.PollFetches(k.Ctx())
		require.NoError(k, f.Err())
		n += f.NumRecords()
		fetched = append(fetched, f)
		if !late {
			polled = append(polled, txnsession.PolledBy(slow, f))
		}
	}
	before := txnsession.GroupOf(slow)

	quick := k.member(kgo.Balancers(balancer))
	done := make(map[string]int)
	records := quick.PollFetches(k.Ctx()).Records()
	require.NotEmpty(k, records)
	require.NoError(k, quick.CommitRecords(k.Ctx(), records...))
	for _, r := range records {
		done[string(r.Value)]++
	}
	if late {
		for _, f := range fetched {
			polled = append(polled, txnsession.PolledBy(slow, f))
		}
	}
	quick.Close()
	require.Eventually(k, func() bool {
		at := slow.CommittedOffsets()
		for _, r := range records {
			if at[r.Topic][r.Partition].Offset != r.Offset+1 {
				return false
			}
		}
		return true
	}, 20*time.Second, time.Millisecond, "the slow member has the partitions again")
	require.Greater(k, txnsession.GroupOf(slow).Generation, before.Generation)

	s := k.begun("id")
	var err error
	for _, p := range polled {
		if err == nil {
			err = s.SendOffsets(k.Ctx(), p.Offsets, p.Group)
		}
	}
	require.True(k, txnsession.IsAbortable(err), "%v", err)
	require.NoError(k, s.Abort(k.Ctx()))
	for i := range polled {
		polled[len(polled)-1-i].Rewind()
	}
	k.fill("last")
	for last := 0; last < 4; {
		f := slow.PollFetches(k.Ctx())
		require.NoError(k, f.Err())
		f.EachRecord(func(r *kgo.Record) {
			done[string(r.Value)]++
			if string(r.Value[:4]) == "last" {
				last++
			}
		})
	}
	for p := range 4 {
		require.Equal(k, 1, done[fmt.Sprint("order ", p)], "%v", done)
	}
}

// After an abort the records are redelivered unchanged. The application may have
// forwarded the objects that it polled, and Produce changes their Topic, Partition and
// Offset.
func TestRewindAfterForwarding(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		k.fill("order")
		cl := k.member(kgo.BlockRebalanceOnPoll())
		s := k.ready("id")
		for round := range 3 {
			var polled []txnsession.Polled
			got := make(map[string]bool)
			require.NoError(t, s.Begin(k.Ctx()))
			for len(got) < 4 {
				f := cl.PollRecords(k.Ctx(), 3)
				require.NoError(t, f.Err())
				polled = append(polled, txnsession.PolledBy(cl, f))
				f.EachRecord(func(r *kgo.Record) {
					got[string(r.Value)] = true
					r.Topic, r.Partition, r.Offset = "elsewhere", 7, 1000
				})
			}
			for _, p := range polled {
				require.NoError(t, s.SendOffsets(k.Ctx(), p.Offsets, p.Group))
			}
			if round == 2 {
				require.NoError(t, s.Commit(k.Ctx()))
				break
			}
			require.NoError(t, s.Abort(k.Ctx()))
			for i := range polled {
				polled[len(polled)-1-i].Rewind()
			}
			cl.AllowRebalance()
		}
		cl.CloseAllowingRebalance()
		k.fill("next")
		next := k.member()
		for n := 0; n < 4; {
			next.PollFetches(k.Ctx()).EachRecord(func(r *kgo.Record) {
				require.Contains(t, string(r.Value), "next", "the group has the offsets")
				n++
			})
		}
	})
}

// A broker compares the instance ID of a static member with that of the request.
func TestOffsetsOfAStaticMember(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		k.fill("order")
		cl := k.member(kgo.InstanceID("static"))
		polled := txnsession.PolledBy(cl, cl.PollFetches(k.Ctx()))
		s := k.begun("id")
		require.NoError(t, s.SendOffsets(k.Ctx(), polled.Offsets, polled.Group))
		for _, r := range k.Net.Log() {
			if r.Key == int16(kmsg.TxnOffsetCommit) {
				req, err := r.Decode()
				require.NoError(t, err)
				require.Equal(t, "static", *req.(*kmsg.TxnOffsetCommitRequest).InstanceID)
			}
		}
	})
}

// A log line warns once of records that go back to the topic that they came from.
func TestForwardingToTheInputIsLogged(t *testing.T) {
	t.Parallel()
	for name, to := range map[string]string{"back to the input": "", "elsewhere": "other"} {
		for _, offsetsFirst := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, offsets first: %v", name, offsetsFirst), func(t *testing.T) {
				onTV2(t, func(t *testing.T, k *kit) {
					rec := k.record()
					s := k.ready("id")
					out, err := producer.New(s, kgo.DefaultProduceTopic("other"))
					require.NoError(t, err)
					defer out.Close(context.Background())
					for range 2 {
						require.NoError(t, s.Begin(k.Ctx()))
						if offsetsFirst {
							require.NoError(t, k.sendOffsets(k.Ctx(), s))
						}
						polled := &kgo.Record{Topic: k.Topic, Value: []byte("order")}
						if to != "" {
							polled.Topic = to
						}
						require.NoError(t, out.ProduceSync(k.Ctx(), polled).FirstErr())
						if !offsetsFirst {
							require.NoError(t, k.sendOffsets(k.Ctx(), s))
						}
						require.NoError(t, s.Commit(k.Ctx()))
					}
					if to == "" {
						require.Equal(t, []string{"a transaction writes to a topic that it also consumes; unless this is intended, set the Topic of records that you forward"}, rec.log.Messages())
					} else {
						require.Empty(t, rec.log.Messages())
					}
				}, txntest.SeedTopics(1, "other"))
			})
		}
	}
}

// Another member commits the order while the first one works on it, and the partition then returns.
func TestOrderOfAnotherMemberIsNotCommittedAgain(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		e.Write("tea")
		opts := []kgo.Opt{kgo.DisableAutoCommit(), kgo.Balancers(kgo.RangeBalancer())}
		slow := ordersMember(e, append(opts, kgo.InstanceID("b"))...)
		defer slow.Close()
		polled := txnsession.PolledBy(slow, slow.PollFetches(e.Within(time.Minute)))

		quick := ordersMember(e, append(opts, kgo.InstanceID("a"), kgo.SessionTimeout(10*time.Second))...) // sorts first
		fetches := quick.PollFetches(e.Within(time.Minute))
		require.NoError(t, fetches.Err())
		bill := func(id string, p txnsession.Polled) error {
			session := e.Initialized(id)
			e.Begin(session).Produce(t.Context(), &kgo.Record{Topic: "bills", Value: []byte(id)}, nil)
			return commitStreamTask(t.Context(), session, p)
		}
		require.NoError(t, bill("quick", txnsession.PolledBy(quick, fetches)))
		quick.Close()
		time.Sleep(30 * time.Second) // the bubble's clock

		if !isFollowed {
			polled.Group = txnsession.GroupOf(slow)
		}
		err := bill("slow", polled)
		require.True(t, txnsession.IsAbortable(err), "%v", err)
		if !isFollowed {
			require.ErrorContains(t, err, "call PolledBy right after the poll")
		}
		e.RequireCommitted("bills", "quick")
	})
}

// docs/reference/sessions.md advises calling PolledBy immediately after the poll.
func TestPolledByAfterForwardingHasTheOffsetsOfTheOutput(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		session := e.Initialized("biller")
		require.NoError(t, e.Begin(session).ProduceSync(t.Context(), &kgo.Record{Topic: "bills"}).FirstErr())
		require.NoError(t, session.Commit(t.Context())) // the output is ahead of the input
		e.Write("tea")
		consumer := ordersMember(e, kgo.DisableAutoCommit())
		defer consumer.Close()
		fetches := consumer.PollFetches(t.Context())
		var polled txnsession.Polled
		if isFollowed {
			polled = txnsession.PolledBy(consumer, fetches)
		}
		order := fetches.Records()[0]
		order.Topic = "bills"
		require.NoError(t, e.Begin(session).ProduceSync(t.Context(), order).FirstErr())
		if !isFollowed {
			polled = txnsession.PolledBy(consumer, fetches)
		}
		require.EqualValues(t, bubble.IfFollowed(isFollowed, 1, 3), polled.Offsets["orders"][0].Offset)
		require.Equal(t, isFollowed, session.SendOffsets(t.Context(), polled.Offsets, polled.Group) == nil)
	})
}

// docs/reference/sessions.md advises setting the Topic of a forwarded record.
func TestForwardedRecordReturnsToItsInputUnlessItsTopicIsSet(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		e.Write("tea")
		consumer := ordersMember(e, kgo.DisableAutoCommit())
		defer consumer.Close()
		order := consumer.PollFetches(t.Context()).Records()[0]
		if isFollowed {
			order.Topic = "bills"
		}
		session := e.Initialized("biller")
		bills, err := producer.For(session, kgo.DefaultProduceTopic("bills"))
		require.NoError(t, err)
		require.NoError(t, session.Begin(t.Context()))
		bills.Produce(t.Context(), order, nil)
		require.NoError(t, session.Commit(t.Context()))
		e.RequireCommitted("bills", bubble.IfFollowed(isFollowed, []string{"tea"}, nil)...)
		e.RequireCommitted("orders", slices.Repeat([]string{"tea"}, bubble.IfFollowed(isFollowed, 1, 2))...)
	})
}
