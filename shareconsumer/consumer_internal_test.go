package shareconsumer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/netclient"
)

// The iterator ends without an error, also if Close has only just begun.
func TestRecordsEndsWithClose(t *testing.T) {
	nc, err := netclient.New(kgo.SeedBrokers("127.0.0.1:1")) // requested for nothing
	require.NoError(t, err)
	defer nc.Close()
	c, err := New(nc, "group", Topics("topic"))
	require.NoError(t, err)
	pr := &c.proto
	pr.mu.Lock()
	pr.phase = phaseClosing
	pr.mu.Unlock()
	for r, err := range c.Records(t.Context()) {
		require.Fail(t, "the iteration continues", "with %v, %v", r, err)
	}
	pr.phase = phaseRunning
	require.NoError(t, c.Close(t.Context()))
}

// renewAt returns when the first of the locks needs a renewal, although it does not look
// at all records each time.
func TestRenewAt(t *testing.T) {
	pr, held := holding(t, 2)
	pr.mu.Lock()
	defer pr.mu.Unlock()
	now := time.Now()
	acq := held[0].from
	at := func(now time.Time) time.Time {
		at, ok := acq.renewAt(now)
		require.True(t, ok)
		return at
	}
	held[0].deadline, held[1].deadline = now.Add(30*time.Minute), now.Add(time.Hour)
	require.Equal(t, now.Add(10*time.Minute), at(now), "a third of the lock before its end")
	held[0].stage = marked
	require.Equal(t, now.Add(40*time.Minute), at(now.Add(10*time.Minute)), "the other one's")
	pr.finishRenewal(held[1].from.partition, ackRange{recs: held[1:], renewal: &renewal{}}, now.Add(2*time.Hour), nil)
	require.Equal(t, now.Add(100*time.Minute), at(now), "it is renewed")
	held[1].stage = staged
	_, ok := acq.renewAt(now.Add(100 * time.Minute))
	require.False(t, ok, "none is left")
}

// Each code of the retry table, at each place of a response, has a consequence for the mark
// that was in the request, for the share session and for the next Poll.
func TestEachCodeOfAResponse(t *testing.T) {
	const unknownCode = 9999
	for _, row := range transport.Rows() {
		if row.Key != keyShareFetch && row.Key != keyShareAcknowledge {
			continue
		}
		code, retries := row.Code, row.Class.Retries()
		if row.Rest {
			code = unknownCode
		}
		respond := func(handle func(pr *protocol, f *flight, p *sharePartition)) (pr *protocol, resent, lost bool) {
			pr, held := holding(t, 2)
			pr.mu.Lock()
			defer pr.mu.Unlock()
			p := held[0].from.partition
			p.node.session.epoch, p.node.flight = 1, nil
			pr.markOne(pr.now(), kgo.AckAccept, held[0])
			f := p.node.newFlight().acknowledge()
			p.node.flight = f
			require.Len(t, f.acks[p], 1)
			handle(pr, f, p)
			resent = len(p.resend) > 0
			require.Equal(t, resent, held[0].stage == sending, "code %d: the mark has its result, or is sent again", code)
			return pr, resent, held[1].from.lost()
		}

		pr, resent, lost := respond(func(pr *protocol, f *flight, _ *sharePartition) {
			require.False(t, pr.acceptResponse(f, row.Key, code, nil))
		})
		keepsLocks := code == kerr.InvalidShareSessionEpoch.Code
		require.Equal(t, retries || keepsLocks, resent, "code %d of a response", code)
		require.Equal(t, row.Class == transport.ClassLost && !keepsLocks, lost, "code %d of a response", code)
		reported := !retries && row.Class != transport.ClassLost || code == kerr.ShareSessionLimitReached.Code
		require.Equal(t, reported, pr.pollErr != nil, "code %d of a response", code)

		if row.Key == keyShareAcknowledge {
			_, resent, lost = respond(func(pr *protocol, f *flight, p *sharePartition) { pr.handleAckResponse(f, p, code, nil, 0) })
			require.Equal(t, row.Class == transport.ClassRetriable, resent, "code %d of acknowledgements", code)
			require.False(t, lost, "code %d of acknowledgements", code)
			continue
		}
		pr, _, lost = respond(func(pr *protocol, f *flight, p *sharePartition) {
			f.failAcks(errOmitted)
			pr.fetchFailed(p, &kmsg.ShareFetchResponseTopicPartition{ErrorCode: code})
		})
		require.Equal(t, row.Class == transport.ClassRefresh, lost, "code %d of a partition", code)
		require.Equal(t, !retries, len(pr.partitionErrs) == 1, "code %d of a partition", code)
	}
}
