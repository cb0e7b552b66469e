package txntest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

func TestShareAcknowledgeWhatIsNotOurs(t *testing.T) {
	t.Parallel()
	onShareBackends(t, lapsing, func(t *testing.T, be *shareBackend) {
		a, b := be.sharer(), be.sharer()
		be.produce("0", "1", "2")
		a.await()
		b.fetch()
		require.Equal(t, kerr.InvalidRecordState.Code, b.ack(one(0, accept)), "another member's")
		require.Zero(t, a.ack(one(1, accept)))
		require.Equal(t, kerr.InvalidRecordState.Code, a.ack(one(1, accept)), "twice, above the start offset")
		require.Zero(t, a.ack(one(0, accept)))
		require.Zero(t, a.ack(one(0, accept)), "twice, below the start offset: nothing is said")
		require.Equal(t, kerr.InvalidRequest.Code, a.ack(one(9, accept)), "what nobody has acquired")
		be.expire()
		require.Eventually(t, func() bool { return a.ack(one(2, accept)) == kerr.InvalidRecordState.Code }, 10*time.Second, time.Millisecond,
			"the lock has run out")
	})
}

func TestShareOneBadBatch(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.produce("0", "1", "2")
		a.await()
		require.Zero(t, a.ack(one(1, accept)))
		require.Equal(t, kerr.InvalidRecordState.Code, a.ack(one(0, accept), one(1, accept), one(2, accept)))
		require.Zero(t, a.ack(one(0, accept), one(2, accept)), "the good ones have stayed ours")
	})
}

func TestShareRenew(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.produce("0", "1")
		a.await()
		resp := a.tryAck(a.next, false, acks(a, one(0, renew)))
		require.Zero(t, resp.ErrorCode)
		a.next++
		require.Equal(t, kerr.InvalidRequest.Code, resp.Topics[0].Partitions[0].ErrorCode, "without IsRenewAck")
		resp = a.tryAck(a.next, true, acks(a, one(0, renew), one(1, accept)))
		require.Zero(t, resp.ErrorCode)
		a.next++
		require.Zero(t, resp.Topics[0].Partitions[0].ErrorCode)
		require.EqualValues(t, 60_000, resp.AcquisitionLockTimeoutMillis)
		require.Zero(t, a.ack(one(0, accept)))
	})
}

// A lock that is renewed lasts for another lock duration from then.
func TestShareRenewLasts(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "t"))
	groupConfigs(t, c.Opts(), "g", map[string]string{"share.auto.offset.reset": "earliest", "share.record.lock.duration.ms": "120000"})
	a, b := shareOn(t, c.Opts(), 0, "g", "t"), shareOn(t, c.Opts(), 0, "g", "t")
	produceTo(t, c.Opts(), "t", 0, "0")
	a.await()
	c.Advance(80 * time.Second)
	require.Zero(t, a.ack(one(0, renew)))
	c.Advance(80 * time.Second)
	require.Empty(t, b.fetch())
	c.Advance(40 * time.Second)
	require.Equal(t, []got{{0, 0, 0, 2}}, b.fetch())
}

func TestShareRenewByFetch(t *testing.T) {
	t.Parallel()
	onShareBackends(t, nil, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.produce("0")
		a.await()
		be.produce("1")
		renewal := func(edit func(*kmsg.ShareFetchRequest)) *kmsg.ShareFetchResponse {
			return a.tryFetch(a.next, func(req *kmsg.ShareFetchRequest) {
				req.IsRenewAck = true
				req.MaxBytes, req.MaxRecords, req.MinBytes, req.BatchSize = 0, 0, 0, 0
				b := kmsg.NewShareFetchRequestTopicPartitionAcknowledgementBatch()
				b.AcknowledgeTypes = []int8{renew}
				req.Topics[0].Partitions[0].AcknowledgementBatches = append(req.Topics[0].Partitions[0].AcknowledgementBatches, b)
				if edit != nil {
					edit(req)
				}
			})
		}
		require.Equal(t, kerr.InvalidRequest.Code, renewal(func(req *kmsg.ShareFetchRequest) { req.MaxBytes = 1 }).ErrorCode)
		resp := renewal(nil)
		require.Zero(t, resp.ErrorCode)
		a.next++
		require.Zero(t, resp.Topics[0].Partitions[0].AcknowledgeErrorCode)
		require.Empty(t, acquired(resp), "it fetches nothing")
		require.Equal(t, []got{{0, 1, 1, 1}}, a.await())
	})
}

// An invalid offset range is rejected no matter how large it is.
func TestShareHugeRanges(t *testing.T) {
	t.Parallel()
	onShareBackends(t, map[string]string{"share.delivery.count.limit": "2"}, func(t *testing.T, be *shareBackend) {
		a := be.sharer()
		be.produce("0")
		a.await()
		require.Zero(t, a.ack(one(0, release)))
		require.Equal(t, []got{{0, 0, 0, 2}}, a.await()) // the last time
		for _, typ := range []int8{accept, release} {
			require.Equal(t, kerr.InvalidRequest.Code, a.ack(ack{0, 1 << 62, []int8{typ}}))
		}
		require.Zero(t, a.ack(one(0, accept)))
	})
}
