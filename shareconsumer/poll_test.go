package shareconsumer_test

import (
	"context"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// An accepted record is delivered only once.
func TestAccept(t *testing.T) {
	each(t, func(k *kit) {
		k.produce(1000)
		c := k.consumer()
		recs := k.poll(c, 1000)
		for _, r := range recs {
			require.Equal(k, int32(1), r.DeliveryCount())
			r.Ack(kgo.AckAccept)
		}
		require.Len(k, values(recs), 1000)
		rs, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		require.NoError(k, rs.FirstErr())
		k.nothingLeft(c)
	})
}

// The iterator returns one record at a time and ends with its context.
func TestRecords(t *testing.T) {
	each(t, func(k *kit) {
		k.produce(10)
		c := k.consumer(shareconsumer.ImplicitAcks())
		ctx, cancel := context.WithCancel(k.Ctx())
		defer cancel()
		n := 0
		for r, err := range c.Records(ctx) {
			require.NoError(k, err)
			require.NotNil(k, r)
			if n++; n == 10 {
				cancel()
			}
		}
		require.Equal(k, 10, n)
		k.flush(c)
		require.NoError(k, c.Close(k.Ctx()))
		k.nothing(k.consumer(), 700*time.Millisecond)
	})
}

// The iterator ends with its context even if there are records in the buffer. Only the
// record that was processed is accepted.
func TestRecordsStopsOnCancel(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("a", "b", "c")
		c := k.consumer(shareconsumer.ImplicitAcks(), shareconsumer.MaxRecords(500))
		ctx, cancel := context.WithCancel(k.Ctx())
		defer cancel()
		n := 0
		for _, err := range c.Records(ctx) {
			require.NoError(k, err)
			n++
			cancel()
		}
		require.Equal(k, 1, n)
		require.NoError(k, c.Close(k.Ctx()))
		rest := k.poll(k.consumer(), 2)
		require.Equal(k, map[string]int{"b": 1, "c": 1}, values(rest))
	})
}

// Subscribe replaces the topics, and may be the first to name any.
func TestSubscribe(t *testing.T) {
	embedded(t, func(k *kit) {
		k.produce(1)
		c, err := shareconsumer.New(k.nc, k.group)
		require.NoError(k, err)
		defer c.Close(context.Background())
		k.idle(c, 100*time.Millisecond)
		c.Subscribe("other")
		require.NoError(k, k.raw.ProduceSync(k.Ctx(), &kgo.Record{Topic: "other", Value: []byte("o")}).FirstErr())
		require.Equal(k, "o", string(k.poll(c, 1)[0].Value))
		c.Subscribe(k.Topic)
		require.Equal(k, "0", string(k.poll(c, 1)[0].Value))
	}, txntest.SeedTopics(1, "other"))
}

// Poll returns no records of a paused topic.
func TestPause(t *testing.T) {
	each(t, func(k *kit) {
		k.produce(6)
		other := k.newTopic()
		c := k.consumer(shareconsumer.Topics(k.Topic, other))
		k.poll(c, 2)
		require.Equal(k, []string{k.Topic}, c.PauseFetchTopics(k.Topic))
		k.idle(c, 300*time.Millisecond)
		k.onlyLater(c, other)
		_, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		c.ResumeFetchTopics(k.Topic)
		require.Len(k, k.poll(c, 4), 4)
	})
}

// unwanted are the ways not to want a topic's records any more, and to want them
// again.
var unwanted = map[string]struct {
	stop, resume func(*kit, *shareconsumer.Consumer)
}{
	"paused": {
		func(k *kit, c *shareconsumer.Consumer) { c.PauseFetchTopics(k.Topic) },
		func(k *kit, c *shareconsumer.Consumer) { c.ResumeFetchTopics(k.Topic) },
	},
	"unsubscribed": {
		func(_ *kit, c *shareconsumer.Consumer) { c.Subscribe() },
		func(k *kit, c *shareconsumer.Consumer) { c.Subscribe(k.Topic) },
	},
}

// A topic is paused or unsubscribed during a fetch. The records that the fetch brings are
// released immediately.
func TestUnwantedWhileFetching(t *testing.T) {
	t.Parallel()
	for name, how := range unwanted {
		t.Run(name, func(t *testing.T) {
			each(t, func(k *kit) {
				k.write("first")
				c := k.consumer()
				c.MarkAcks(kgo.AckAccept, k.poll(c, 1)...)
				k.flush(c)
				k.write("second")
				held := k.inject(kmsg.ShareFetch, faultnet.Delay, 1, 0)
				released := k.Requests(kmsg.ShareAcknowledge) + 1
				ctx, cancel := context.WithCancel(k.Ctx())
				got := k.polling(ctx, c, 1)
				require.NoError(k, held.WaitHits(k.Ctx(), 1))
				how.stop(k, c)
				held.Release()
				require.NoError(k, k.Net.WaitRequests(k.Ctx(), int16(kmsg.ShareAcknowledge), released))
				cancel()
				require.Empty(k, (<-got).Records)
				how.resume(k, c)
				again := k.poll(c, 1)[0]
				require.Equal(k, "second", string(again.Value))
				require.EqualValues(k, 2, again.DeliveryCount(), "it was released")
			})
		})
	}
}

// A topic is paused or unsubscribed while a transaction has its records. After the abort
// they are released.
func TestUnwantedAfterAbort(t *testing.T) {
	t.Parallel()
	for name, how := range unwanted {
		t.Run(name, func(t *testing.T) {
			modes(t, func(k *kit) {
				c, s, recs := k.staged(3)
				how.stop(k, c)
				require.NoError(k, s.Abort(k.Ctx()))
				k.idle(c, 300*time.Millisecond)
				k.flush(c)
				how.resume(k, c)
				again := k.poll(c, 3)
				require.Equal(k, values(recs), values(again))
				for _, r := range again {
					require.EqualValues(k, 2, r.DeliveryCount(), "it was released")
				}
			})
		})
	}
}

// A topic is paused or unsubscribed. Its buffered records are released without another
// Poll.
func TestUnwantedWithoutAPoll(t *testing.T) {
	t.Parallel()
	for name, how := range unwanted {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(k *kit) {
				k.write("returned", "fetched")
				c := k.consumer(shareconsumer.MaxRecords(500))
				k.poll(c, 1)
				released := k.Requests(kmsg.ShareAcknowledge) + 1
				how.stop(k, c)
				require.NoError(k, k.Net.WaitRequests(k.Ctx(), int16(kmsg.ShareAcknowledge), released))
				how.resume(k, c)
				again := k.poll(c, 1)[0]
				require.Equal(k, "fetched", string(again.Value))
				require.EqualValues(k, 2, again.DeliveryCount(), "it was released")
			})
		})
	}
}

// A broker rejects the fetch that adds a partition to the share session. The next fetch
// adds it again.
func TestRejectedFetchOfANewTopic(t *testing.T) {
	embedded(t, func(k *kit) {
		c := k.consumer()
		k.write("a")
		k.poll(c, 1)[0].Ack(kgo.AckAccept)
		k.flush(c)
		rejected := k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.ShareFetch), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.GroupAuthorizationFailed.Code,
			Match: decoded(func(r *kmsg.ShareFetchRequest) bool { return r.ShareSessionEpoch > 0 && len(r.Topics) > 0 }),
		})
		c.Subscribe(k.Topic, "more")
		require.NoError(k, k.raw.ProduceSync(k.Ctx(), &kgo.Record{Topic: "more", Value: []byte("m")}).FirstErr())
		ctx := k.Ctx()
		for got := ""; got != "m"; {
			b, err := c.Poll(ctx, 1)
			if err != nil {
				require.ErrorIs(k, err, kerr.GroupAuthorizationFailed)
			}
			for _, r := range b.Records {
				got = string(r.Value)
			}
		}
		require.Equal(k, 1, rejected.Hits())
	}, txntest.SeedTopics(1, "more"))
}

// The error of a canceled Poll says why there are no records.
func TestCanceledPollReportsWaitReason(t *testing.T) {
	t.Parallel()
	failsWith := func(key kmsg.Key, code *kerr.Error) func(*kit) {
		return func(k *kit) { k.inject(key, faultnet.Answer, faultnet.Forever, code.Code) }
	}
	for name, test := range map[string]struct {
		obstruct func(*kit)
		want     error
		text     string
	}{
		"nothing but records": {func(*kit) {}, nil, "deadline exceeded"},
		"no coordinator":      {failsWith(kmsg.FindCoordinator, kerr.CoordinatorNotAvailable), kerr.CoordinatorNotAvailable, "has not joined the group yet"},
		"a coordinator loads": {failsWith(kmsg.ShareGroupHeartbeat, kerr.CoordinatorLoadInProgress), kerr.CoordinatorLoadInProgress, "has not joined the group yet"},
		"no such topic":       {func(k *kit) { k.Topic = "missing" }, kerr.UnknownTopicOrPartition, `topic "missing"`},
		"the leader has moved": {func(k *kit) {
			failsWith(kmsg.ShareFetch, kerr.NotLeaderForPartition)(k)
			k.inject(kmsg.ShareAcknowledge, faultnet.Answer, faultnet.Forever, 0) // closes a session that the broker never had
		}, kerr.NotLeaderForPartition, "partition"},
	} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(k *kit) {
				test.obstruct(k)
				c := k.consumer()
				_, err := c.Poll(k.Within(2*time.Second), 1)
				require.ErrorIs(k, err, context.DeadlineExceeded)
				require.ErrorContains(k, err, test.text)
				k.Net.Reset() // or Close would wait for responses
				if test.want == nil {
					require.NotErrorAs(k, err, new(*kerr.Error))
					return
				}
				require.ErrorIs(k, err, test.want)
			})
		})
	}
}

func TestCanceledPollReportsErrorWhileRetryingSameLeader(t *testing.T) {
	embedded(t, func(k *kit) {
		rejected := k.inject(kmsg.ShareFetch, faultnet.Answer, 3, kerr.NotLeaderForPartition.Code)
		k.inject(kmsg.ShareAcknowledge, faultnet.Answer, faultnet.Forever, 0) // closes a session that the broker never had
		held := k.inject(kmsg.ShareFetch, faultnet.DelayRequest, 1, 0)
		defer held.Release()
		ctx, cancel := context.WithCancel(k.Ctx())
		go func() {
			_ = held.WaitHits(ctx, 1)
			cancel()
		}()
		_, err := k.consumer().Poll(ctx, 1)
		require.Equal(k, 3, rejected.Hits())
		require.ErrorIs(k, err, context.Canceled)
		require.ErrorIs(k, err, kerr.NotLeaderForPartition)
	})
}

// The log says how long there have been no partitions to read from. The time counts from
// the first failure, not from the last heartbeat before it.
func TestLoggedWaitLastsAsLongAsTheTrouble(t *testing.T) {
	embedded(t, func(k *kit) {
		log := &testkit.Log{Verbosity: kgo.LogLevelInfo}
		k.nc = k.Client(kgo.WithLogger(log))
		c := k.consumer(shareconsumer.MaxWait(100 * time.Millisecond))
		k.produce(1)
		k.poll(c, 1)
		k.idle(c, 3*time.Second) // most of the time between two heartbeats

		broken := time.Now()
		fault := k.inject(kmsg.ShareFetch, faultnet.CutBefore, faultnet.Forever, 0)
		k.idle(c, 200*time.Millisecond)
		var told []string
		for ctx := k.Within(time.Minute); len(told) == 0; told = log.Lines("WARN", "still waiting for partitions") {
			require.NoError(k, ctx.Err(), "the wait is not logged")
			c.Subscribe(k.Topic) // has a heartbeat sent
			k.idle(c, 100*time.Millisecond)
		}
		require.Positive(k, fault.Hits())
		require.Contains(k, told[0], k.group)
		lasted, err := time.ParseDuration(regexp.MustCompile(`for=(\w+) err`).FindStringSubmatch(told[0])[1])
		require.NoError(k, err)
		require.LessOrEqual(k, lasted, time.Since(broken).Round(time.Second), told[0])

		fault.Remove()
		k.produce(1)
		k.poll(c, 1)
		require.Len(k, log.Lines("INFO", "no longer waiting for partitions"), 1)
	})
}
