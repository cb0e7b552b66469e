package txntest_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// What the proxy relies on in kfake's share groups. Each test names what would
// go wrong.

// kfakeSharer is a sharer of a bare kfake of one node, as the proxy is one: it
// is no member of the group.
func kfakeSharer(t *testing.T, opts ...kfake.Opt) *sharer {
	t.Helper()
	c, err := kfake.NewCluster(append([]kfake.Opt{
		kfake.NumBrokers(1), kfake.SeedTopics(1, "t"),
		kfake.BrokerConfigs(map[string]string{
			"share.record.lock.sweep.interval.ms": "0",
			"group.share.record.lock.duration.ms": "1",
		}),
	}, opts...)...)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	bootstrap := []kgo.Opt{kgo.SeedBrokers(c.ListenAddrs()...)}
	groupConfigs(t, bootstrap, "g", map[string]string{"share.auto.offset.reset": "earliest"})
	s := &sharer{t: t, opts: bootstrap, group: "g", topic: "t", member: "alias", parts: []int32{0}}
	s.connect()
	s.id = c.TopicInfo("t").TopicID
	produceTo(t, bootstrap, "t", 0, "0", "1", "2")
	return s
}

// reset is what the proxy does after each fetch and before acknowledgements.
func (s *sharer) reset() {
	s.t.Helper()
	resp := s.tryFetch(0, func(req *kmsg.ShareFetchRequest) { req.Topics = nil })
	require.Zero(s.t, resp.ErrorCode)
	s.next = 1
}

func (s *sharer) as(member string) *sharer {
	s.t.Helper()
	other := *s
	other.member, other.next = member, 0
	other.connect()
	return &other
}

// Otherwise the alias would have to join, and would be given partitions.
func TestKfakeLetsNonMembersFetch(t *testing.T) {
	t.Parallel()
	s := kfakeSharer(t)
	require.Equal(t, []got{{0, 0, 0, 1}, {0, 1, 1, 1}, {0, 2, 2, 1}}, split(s.fetch()))
}

// Otherwise each fetch would release the records acquired by earlier fetches.
func TestKfakeKeepsRecordsWhenASessionIsReplaced(t *testing.T) {
	t.Parallel()
	s := kfakeSharer(t)
	require.Len(t, split(s.fetch()), 3)
	s.reset()
	require.Empty(t, s.as("other").fetch())
	require.Zero(t, s.ack(one(0, accept)), "an acknowledgement in the new session")
	s.reset()
	require.Zero(t, s.ack(one(1, accept)))
}

// Otherwise one client's disconnect would release other clients' records.
func TestKfakeKeepsRecordsWhenAnEmptySessionEnds(t *testing.T) {
	t.Parallel()
	s := kfakeSharer(t)
	require.Len(t, split(s.fetch()), 3)
	s.reset()
	s.reconnect()
	other := s.as("other")
	for range 20 {
		require.Empty(t, other.fetch(func(req *kmsg.ShareFetchRequest) { req.MaxWaitMillis = 5 }))
	}
	s.reset()
	require.Zero(t, s.ack(one(0, accept)), "by another connection")
}

// This is why conn.pin exists: closing a session that has partitions releases
// all of its member's records, whichever client acquired them.
func TestKfakeReleasesRecordsWhenASessionEnds(t *testing.T) {
	t.Parallel()
	s := kfakeSharer(t)
	require.Len(t, split(s.fetch()), 3)
	s.reconnect()
	require.Len(t, split(s.as("other").await()), 3)
}

// Otherwise locks would expire without the proxy knowing.
func TestKfakeDoesNotSweep(t *testing.T) {
	t.Parallel()
	s := kfakeSharer(t) // locks of 1 ms
	require.Len(t, split(s.fetch()), 3)
	s.reset()
	other := s.as("other")
	for range 20 {
		require.Empty(t, other.fetch(func(req *kmsg.ShareFetchRequest) { req.MaxWaitMillis = 5 }))
	}
}

// Otherwise a member that leaves would take the locks of all with it.
func TestKfakeReleasesByMemberOnly(t *testing.T) {
	t.Parallel()
	s := kfakeSharer(t)
	require.Len(t, split(s.fetch()), 3)
	s.reset()
	member := s.as("member")
	member.epoch = member.heartbeat(0).MemberEpoch
	require.Zero(t, member.heartbeat(-1).ErrorCode)
	require.Empty(t, s.as("other").fetch())
}

// Otherwise the renewal that staging uses as a check would have side effects.
func TestKfakeRenewalChangesNothing(t *testing.T) {
	t.Parallel()
	s := kfakeSharer(t)
	require.Len(t, split(s.fetch()), 3)
	s.reset()
	require.Zero(t, s.ack(ack{0, 2, []int8{renew}}))
	require.Empty(t, s.as("other").fetch())
	require.Zero(t, s.ack(ack{0, 2, []int8{release}}))
	require.Equal(t, []got{{0, 0, 0, 2}, {0, 1, 1, 2}, {0, 2, 2, 2}}, split(s.as("other").fetch()))
}

// Otherwise a client without ACLs could learn of groups and sessions.
func TestKfakeChecksACLsBeforeEpochs(t *testing.T) {
	t.Parallel()
	s := kfakeSharer(t)
	require.Equal(t, kerr.GroupIDNotFound.Code, s.tryAck(0, false).ErrorCode)
	s.fetch()
	require.Equal(t, kerr.InvalidShareSessionEpoch.Code, s.tryAck(0, false).ErrorCode)
	require.Zero(t, s.ack(one(0, accept)), "the session has not noticed")

	denied := kfakeOutsider(t)
	require.Equal(t, kerr.GroupAuthorizationFailed.Code, denied.tryAck(0, false).ErrorCode)
}

// kfakeOutsider is a client of a bare kfake without any ACLs.
func kfakeOutsider(t *testing.T) *sharer {
	t.Helper()
	c, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "t"), kfake.EnableACLs())
	require.NoError(t, err)
	t.Cleanup(c.Close)
	s := &sharer{t: t, opts: []kgo.Opt{kgo.SeedBrokers(c.ListenAddrs()...)}, group: "g", topic: "t", member: "alias", parts: []int32{0}}
	s.connect()
	s.id = c.TopicInfo("t").TopicID
	return s
}

// Otherwise AddShareAcksToTxn could not tell which ACLs are missing.
func TestKfakeChecksACLsBeforeOffsets(t *testing.T) {
	t.Parallel()
	code := func(s *sharer) int16 {
		req := kmsg.NewPtrFetchRequest()
		req.SessionEpoch = -1
		rt := kmsg.NewFetchRequestTopic()
		rt.TopicID = s.id
		rp := kmsg.NewFetchRequestTopicPartition()
		rp.FetchOffset = 1 << 62
		rt.Partitions = append(rt.Partitions, rp)
		req.Topics = append(req.Topics, rt)
		resp := s.call(capped{req, 13}).(*kmsg.FetchResponse)
		return resp.Topics[0].Partitions[0].ErrorCode
	}
	s := kfakeSharer(t)
	require.Equal(t, kerr.OffsetOutOfRange.Code, code(s))
	s.id[0]++
	require.Equal(t, kerr.UnknownTopicID.Code, code(s))
	require.Equal(t, kerr.TopicAuthorizationFailed.Code, code(kfakeOutsider(t)))
}

// Otherwise a fetch could hold the group for as long as it waits.
func TestKfakeRespondsImmediately(t *testing.T) {
	t.Parallel()
	s := kfakeSharer(t)
	require.Len(t, split(s.fetch()), 3)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	_, err := s.cl.Broker(0).Request(ctx, s.newFetch(s.next)) // MaxWaitMs 0
	require.NoError(t, err)
}

// Otherwise markers for __share_group_state would be written to a topic.
func TestKfakeHasNoShareGroupState(t *testing.T) {
	t.Parallel()
	s := kfakeSharer(t)
	req := kmsg.NewPtrWriteTxnMarkersRequest()
	m := kmsg.NewWriteTxnMarkersRequestMarker()
	topic := kmsg.NewWriteTxnMarkersRequestMarkerTopic()
	topic.Topic, topic.Partitions = "__share_group_state", []int32{0}
	m.Topics = append(m.Topics, topic)
	req.Markers = append(req.Markers, m)
	resp := s.call(req).(*kmsg.WriteTxnMarkersResponse)
	require.Equal(t, kerr.UnknownTopicOrPartition.Code, resp.Markers[0].Topics[0].Partitions[0].ErrorCode)
}

// Otherwise records pending when a cluster closed would stay locked forever in
// the next cluster that uses its data directory.
func TestKfakeReleasesTheAliasOnLoad(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "t"), kfake.DataDir(dir))
	require.NoError(t, err)
	s := &sharer{t: t, opts: []kgo.Opt{kgo.SeedBrokers(c.ListenAddrs()...)}, group: "g", topic: "t", member: "alias", parts: []int32{0}}
	s.connect()
	s.id = c.TopicInfo("t").TopicID
	groupConfigs(t, s.opts, "g", map[string]string{"share.auto.offset.reset": "earliest"})
	produceTo(t, s.opts, "t", 0, "0")
	require.Len(t, s.fetch(), 1)
	s.reset()
	s.cl.Close()
	c.Close()
	c, err = kfake.NewCluster(kfake.NumBrokers(1), kfake.DataDir(dir))
	require.NoError(t, err)
	t.Cleanup(c.Close)
	s.opts = []kgo.Opt{kgo.SeedBrokers(c.ListenAddrs()...)}
	require.Equal(t, []got{{0, 0, 0, 2}}, s.as("alias").fetch())
}
