package producer_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// create creates the topic and waits until its leaders know it.
func (k *kit) create(configs map[string]*string) {
	k.Helper()
	adm := kadm.NewClient(k.raw)
	_, err := adm.CreateTopic(k.Ctx(), parts, 1, configs, k.Topic)
	for errors.Is(err, kerr.TopicAlreadyExists) { // ZooKeeper keeps a deleted topic until its logs are gone
		_, err = adm.CreateTopic(k.Ctx(), parts, 1, configs, k.Topic)
	}
	require.NoError(k, err)
	require.Eventually(k, func() bool {
		ends, err := adm.ListEndOffsets(k.Ctx(), k.Topic)
		return err == nil && ends.Error() == nil && len(ends[k.Topic]) == parts
	}, 20*time.Second, 10*time.Millisecond, "the topic has leaders")
}

// remove deletes the topic and waits until its leaders have done so.
func (k *kit) remove() {
	k.Helper()
	adm := kadm.NewClient(k.raw)
	_, err := adm.DeleteTopic(k.Ctx(), k.Topic)
	require.NoError(k, err)
	require.Eventually(k, func() bool {
		ends, err := adm.ListEndOffsets(k.Ctx(), k.Topic)
		return err == nil && errors.Is(ends.Error(), kerr.UnknownTopicOrPartition)
	}, 20*time.Second, 10*time.Millisecond, "the topic is still there")
}

// recreate replaces the topic by an empty one with the same name.
func (k *kit) recreate() {
	k.Helper()
	k.remove()
	k.create(nil)
}

// refresh refreshes the netclient's metadata for the topic.
func (k *kit) refresh() {
	k.Helper()
	select {
	case <-door.Of(k.nc).RefreshTopics(k.Topic):
	case <-k.Ctx().Done():
		k.Fatal("no metadata")
	}
}

// reportsUnknownTopic reports whether r is a response that the topic does not exist.
func (k *kit) reportsUnknownTopic(r faultnet.Request) bool {
	if r.Key != int16(kmsg.Metadata) || !r.Responded {
		return false
	}
	resp, err := r.DecodeResponse()
	require.NoError(k, err)
	return slices.ContainsFunc(resp.(*kmsg.MetadataResponse).Topics, func(topic kmsg.MetadataResponseTopic) bool {
		return topic.Topic != nil && *topic.Topic == k.Topic && topic.ErrorCode == kerr.UnknownTopicOrPartition.Code
	})
}

// A topic that is created while records wait for it gets them.
func TestTopicCreatedLate(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		k.Topic += "-late"
		s, p := k.start(kgo.UnknownTopicRetries(-1))
		require.NoError(t, s.Begin(k.Ctx()))
		var out promised
		p.Produce(k.Ctx(), k.rec(0, "a"), out.promise)
		require.NoError(t, k.Net.Wait(k.Ctx(), func(log []faultnet.Request) bool { return slices.ContainsFunc(log, k.reportsUnknownTopic) }))
		k.create(nil)
		require.NoError(t, s.Commit(k.Ctx()))
		out.require(t, 1, nil)
		require.Equal(t, [][]string{{"a"}, nil, nil, nil}, k.committed())
	})
}

// Brokers are queried once for a topic that does not exist, and once more for each retry.
func TestUnknownTopicRetries(t *testing.T) {
	k := newKit(t, testkit.Embedded)
	k.Topic += "-never"
	s, p := k.start(kgo.UnknownTopicRetries(2))
	require.NoError(t, s.Begin(k.Ctx()))
	require.ErrorIs(t, p.ProduceSync(k.Ctx(), k.rec(0, "a")).FirstErr(), kerr.UnknownTopicOrPartition)
	requests := 0
	for _, r := range k.Net.Log() {
		if k.reportsUnknownTopic(r) {
			requests++
		}
	}
	require.Equal(t, 1+2, requests)
	require.NoError(t, s.Abort(k.Ctx()))
}

// The topic is deleted during a transaction, whose new records then fail. The next one
// writes to the topic that was created in its place.
func TestTopicDeletedDuringATransaction(t *testing.T) {
	for name, recreated := range map[string]bool{"deleted": false, "recreated immediately": true} {
		t.Run(name, func(t *testing.T) {
			each(t, func(t *testing.T, k *kit) {
				s, p := k.start()
				require.NoError(t, s.Begin(k.Ctx()))
				require.NoError(t, p.ProduceSync(k.Ctx(), k.rec(0, "a"), k.rec(1, "a")).FirstErr())
				k.remove()
				if recreated {
					k.create(nil)
				}
				var out promised
				p.Produce(k.Ctx(), k.rec(0, "b"), out.promise)
				p.Produce(k.Ctx(), k.rec(1, "b"), out.promise)
				begun := time.Now()
				err := s.Commit(k.Ctx())
				require.Less(t, time.Since(begun), 15*time.Second)
				want := []string{"c"}
				producesByName := k.Backend.TV0 || k.Kafka != nil && !kafkatest.Latest().Has(kafkatest.ProduceTopicIDs)
				if err == nil && recreated && producesByName {
					// Before Produce v13, topics have only names: the broker takes the
					// records for the new one, until the producer sees new metadata.
					out.require(t, 2, nil)
					want = []string{"b", "c"}
				} else {
					require.True(t, txnsession.IsAbortable(err), "%v", err)
					require.NoError(t, s.Abort(k.Ctx()))
					require.Len(t, out.errs, 2)
				}
				if !recreated {
					k.create(nil)
				}
				k.write(p, k.rec(0, "c"), k.rec(1, "c"))
				require.Equal(t, [][]string{want, want, nil, nil}, k.committed())
			})
		})
	}
}

// Before TV2, sequence numbers continue from transaction to transaction. They must be
// right although the ID of a topic has changed: else the first record for the new topic is
// rejected, or taken for a duplicate.
func TestSequencesAfterAChangeOfTheTopicID(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(k *kit, p *producer.Producer){
		// Brokers without topic IDs are replaced by brokers with them.
		"IDs appear": func(k *kit, p *producer.Producer) {
			noIDs := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Metadata), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
				Edit: func(_ kmsg.Request, r kmsg.Response) {
					for i := range r.(*kmsg.MetadataResponse).Topics {
						r.(*kmsg.MetadataResponse).Topics[i].TopicID = [16]byte{}
					}
				}})
			k.write(p, k.rec(0, "one"))
			noIDs.Remove()
			k.refresh()
		},
		// The next transaction still has the old ID, and the one after it the new one.
		"recreated, noticed late": func(k *kit, p *producer.Producer) {
			k.write(p, k.rec(1, "old"))
			k.recreate()
			k.write(p, k.rec(0, "one"))
			k.refresh()
		},
		"recreated, noticed immediately": func(k *kit, p *producer.Producer) {
			for range 3 {
				k.write(p, k.rec(0, "old"), k.rec(0, "old"))
			}
			k.recreate()
			k.refresh()
			k.write(p, k.rec(0, "one"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachTV0(t, func(t *testing.T, k *kit) {
				k.nc = k.client(kgo.MetadataMaxAge(time.Minute), kgo.MetadataMinAge(100*time.Millisecond))
				s, p := k.start()
				epoch := s.ProducerEpoch()
				change(k, p)
				k.write(p, k.rec(0, "two"))
				k.refresh()
				k.write(p, k.rec(0, "three"))
				require.Equal(t, []string{"one", "two", "three"}, k.committed()[0])
				require.Equal(t, epoch, s.ProducerEpoch())
			})
		})
	}
}

// Before TV2, the coordinator rejects a partition that no longer exists, so no leader's error refreshes the metadata.
func TestTopicRecreatedWithFewerPartitionsFailsAtMostTwoCommits(t *testing.T) {
	for _, version := range []int16{0, 2} {
		bubble.Run(t, func(t *testing.T, e *bubble.Env) {
			admin := kadm.NewClient(e.Kgo())
			_, err := admin.CreateTopic(t.Context(), 8, -1, nil, "wide")
			require.NoError(t, err)
			s := e.Initialized("id")
			commits := func() bool {
				p := e.Begin(s)
				for key := range byte(50) {
					p.Produce(t.Context(), &kgo.Record{Topic: "wide", Key: []byte{key}}, nil)
				}
				if s.Commit(t.Context()) == nil {
					return true
				}
				require.NoError(t, s.Abort(t.Context()))
				bubble.Pass(100 * time.Millisecond)
				return false
			}
			require.True(t, commits())
			bubble.Pass(time.Second)
			_, err = admin.DeleteTopic(t.Context(), "wide")
			require.NoError(t, err)
			_, err = admin.CreateTopic(t.Context(), 2, -1, nil, "wide")
			require.NoError(t, err)

			for failures := 0; !commits(); failures++ {
				require.Less(t, failures, 2, "transaction version %d", version)
			}
			require.Len(t, e.Committed("wide"), 50)
		}, txntest.TransactionVersion(version))
	}
}
