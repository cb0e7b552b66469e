package shareconsumer_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
)

// failLookups gives a topic an error in every Metadata response.
func (k *kit) failLookups(topic string, err *kerr.Error) *faultnet.Injection {
	return k.edit(kmsg.Metadata, func(_ kmsg.Request, resp kmsg.Response) {
		topics := resp.(*kmsg.MetadataResponse).Topics
		for i := range topics {
			if name := topics[i].Topic; name != nil && *name == topic {
				topics[i].ErrorCode = err.Code
				topics[i].Partitions = nil
			}
		}
	})
}

// The name is what remains of "orders, payments" after a split at the comma.
func TestTopicWithAnInvalidNameIsLoggedBesideOneThatIsRead(t *testing.T) {
	each(t, func(k *kit) {
		const invalid = " payments"
		log := k.withLog()
		k.write("a")
		k.poll(k.consumer(shareconsumer.Topics(k.Topic, invalid)), 1)[0].Ack(kgo.AckAccept)
		require.Eventually(k, func() bool { return log.Count("WARN", "subscribed topic", invalid) == 1 }, time.Minute, 10*time.Millisecond)
	})
}

func TestAnyErrorOfASubscribedTopicIsLoggedIfItLasts(t *testing.T) {
	t.Parallel()
	for name, lasts := range map[string]bool{"lasting": true, "transient": false} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(k *kit) {
				log := k.withLog()
				fault := k.failLookups("other", kerr.LeaderNotAvailable)
				defer fault.Remove()
				c := k.consumer(shareconsumer.Topics(k.Topic, "other"))
				k.idle(c, time.Second)
				require.Positive(k, fault.Hits())
				if !lasts {
					_, err := kadm.NewClient(k.raw).CreateTopic(k.Ctx(), 1, -1, nil, "other")
					require.NoError(k, err)
					fault.Remove()
				}
				k.idle(c, 20*time.Second)
				warnings := log.Lines("WARN", "subscribed topic cannot be read", strconv.Quote("other"), "LEADER_NOT_AVAILABLE")
				require.Equal(k, lasts, len(warnings) == 1, "%q", log.Lines())
			})
		})
	}
}

func TestPollThatTimesOutNamesTheErrorOfItsOnlyTopic(t *testing.T) {
	embedded(t, func(k *kit) {
		k.Topic = " payments"
		defer k.failLookups(k.Topic, kerr.InvalidTopicException).Remove()
		_, err := k.consumer().Poll(k.Within(2*time.Second), 1)
		require.ErrorIs(k, err, kerr.InvalidTopicException)
		require.ErrorContains(k, err, `" payments"`)
	})
}
