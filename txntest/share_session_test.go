package txntest_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

func TestShareSessionEndsWithItsConnection(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a, b := be.sharer(), be.sharer()
		be.produce("0", "1")
		require.Equal(t, []got{{0, 0, 0, 1}, {0, 1, 1, 1}}, split(a.await()))
		b.fetchesNothing()
		a.reconnect()
		require.Equal(t, []got{{0, 0, 0, 2}, {0, 1, 1, 2}}, split(b.await()), "immediately, not when the lock expires")
		require.Equal(t, kerr.ShareSessionNotFound.Code, a.tryFetch(a.next, nil).ErrorCode)
		require.Equal(t, kerr.ShareSessionNotFound.Code, a.tryAck(a.next, false, acks(a, one(0, accept))).ErrorCode)
		require.Equal(t, kerr.ShareSessionNotFound.Code, a.tryAck(-1, false).ErrorCode)
	})
}

// split returns a range for each record.
func split(all []got) (each []got) {
	for _, g := range all {
		for offset := g.first; offset <= g.last; offset++ {
			each = append(each, got{g.partition, offset, offset, g.deliveries})
		}
	}
	return each
}

func TestShareAcknowledgeOnAnotherConnection(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.produce("0")
		a.await()
		other := *a
		other.connect()
		require.Zero(t, other.ack(one(0, accept)))
	})
}

func TestShareMemberThatLeavesKeepsItsLocks(t *testing.T) {
	t.Parallel()
	onShareBackends(t, lapsing, func(t *testing.T, be *shareBackend) {
		a, b := be.sharer(), be.sharer()
		be.produce("0")
		a.await()
		require.Zero(t, a.heartbeat(-1).ErrorCode)
		b.fetchesNothing()
		be.expire()
		require.Equal(t, []got{{0, 0, 0, 2}}, b.await())
	})
}

func TestShareFinalEpoch(t *testing.T) {
	t.Parallel()
	for _, by := range []string{"ShareFetch", "ShareAcknowledge"} {
		t.Run(by, func(t *testing.T) {
			onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
				a, b := be.sharer(), be.sharer()
				be.produce("0", "1")
				a.await()
				if by == "ShareFetch" {
					resp := a.tryFetch(-1, func(req *kmsg.ShareFetchRequest) {
						b := kmsg.NewShareFetchRequestTopicPartitionAcknowledgementBatch()
						b.AcknowledgeTypes = []int8{accept}
						req.MaxBytes, req.MaxRecords, req.MinBytes, req.BatchSize = 0, 0, 0, 0
						req.Topics[0].Partitions[0].AcknowledgementBatches = append(req.Topics[0].Partitions[0].AcknowledgementBatches, b)
					})
					require.Zero(t, resp.ErrorCode)
					require.Zero(t, resp.Topics[0].Partitions[0].AcknowledgeErrorCode)
				} else {
					resp := a.tryAck(-1, false, acks(a, one(0, accept)))
					require.Zero(t, resp.ErrorCode)
					require.Zero(t, resp.Topics[0].Partitions[0].ErrorCode)
				}
				require.Equal(t, []got{{0, 1, 1, 2}}, b.await(), "unacknowledged records are redelivered immediately")
				require.Equal(t, kerr.ShareSessionNotFound.Code, a.tryFetch(a.next, nil).ErrorCode)
			})
		})
	}
}

func TestInvalidShareEpochsAreRejected(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.produce("0")
		a.await()
		a.fetch()
		for _, epoch := range []int32{0, a.next - 1, a.next + 1} {
			require.Equal(t, kerr.InvalidShareSessionEpoch.Code, a.tryAck(epoch, false, acks(a, one(0, accept))).ErrorCode, "epoch %d", epoch)
		}
		for _, epoch := range []int32{a.next - 1, a.next + 1} {
			require.Equal(t, kerr.InvalidShareSessionEpoch.Code, a.tryFetch(epoch, nil).ErrorCode, "epoch %d", epoch)
		}
		resp := a.tryFetch(0, func(req *kmsg.ShareFetchRequest) {
			b := kmsg.NewShareFetchRequestTopicPartitionAcknowledgementBatch()
			b.AcknowledgeTypes = []int8{accept}
			req.Topics[0].Partitions[0].AcknowledgementBatches = append(req.Topics[0].Partitions[0].AcknowledgementBatches, b)
		})
		require.Equal(t, kerr.InvalidRequest.Code, resp.ErrorCode)
		require.Zero(t, a.ack(one(0, accept)), "the session remains usable")
	})
}

func TestShareNewSessionKeepsTheRecords(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.produce("0")
		a.await()
		a.next = 0
		require.Empty(t, a.fetch())
		require.Zero(t, a.ack(one(0, accept)))
	})
}

// When a session ends, the records of its partitions are released, whichever session acquired
// them. A fetch of no records also begins a session.
func TestShareSessionReleasesItsPartitions(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a, b := be.sharer(), be.sharer()
		be.produce("0")
		a.await()
		be.produce("1")
		replace := func(edit func(*kmsg.ShareFetchRequest)) {
			a.next = 0
			require.Empty(t, a.fetch(func(req *kmsg.ShareFetchRequest) { req.MaxRecords = 0 }, edit))
			require.Zero(t, a.tryAck(-1, false).ErrorCode)
		}
		replace(func(req *kmsg.ShareFetchRequest) { req.Topics = nil })
		require.Equal(t, []got{{0, 1, 1, 1}}, b.await())
		b.fetchesNothing()
		be.produce("2")
		replace(func(*kmsg.ShareFetchRequest) {})
		all := split(b.await())
		if len(all) < 2 {
			all = append(all, split(b.await())...)
		}
		require.ElementsMatch(t, []got{{0, 0, 0, 2}, {0, 2, 2, 1}}, all)
	})
}

func TestShareMemberIDs(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		for _, id := range []string{"", "0123456789012345678901234567890123456"} {
			a.member = id
			require.Equal(t, kerr.InvalidRequest.Code, a.tryFetch(0, nil).ErrorCode)
			require.Equal(t, kerr.InvalidRequest.Code, a.tryAck(1, false, acks(a, one(0, accept))).ErrorCode)
		}
	})
}

func TestShareSessionLimit(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "t"),
		txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"group.share.max.share.sessions": "2"})))
	a, b := shareOn(t, c.Opts(), 0, "g", "t"), shareOn(t, c.Opts(), 0, "g", "t")
	third, probes := *a, *a
	third.member, probes.member = "third", "probe"
	require.Zero(t, probes.tryAck(-1, false).ErrorCode) // of shareOn
	require.Empty(t, a.fetch())
	require.Empty(t, b.fetch())
	require.Equal(t, kerr.ShareSessionLimitReached.Code, third.tryFetch(0, nil).ErrorCode)
	a.next = 0
	require.Empty(t, a.fetch(), "in place of its last one")
	require.Zero(t, a.tryAck(-1, false).ErrorCode)
	require.Empty(t, third.fetch())
}
