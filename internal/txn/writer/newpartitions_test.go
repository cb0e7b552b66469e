package writer_test

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/txn/writer"
)

// The coordinator adds the partitions of one request at a time, and brokers reject what
// comes meanwhile.
func TestNewPartitionsGoOneRequestAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.brokers.delay = time.Millisecond
		r.cluster.set("t", 1, 1, 2, 3, 4, 1, 2, 3, 4, 1, 2, 3, 4)
		r.begin()
		p := &promised{r: r}
		for i := range 480 {
			p.produce(int32(i%12), "v")
		}
		r.commit()
		p.require(480, nil)
		known := make(map[int32]bool)
		var responded time.Time // the last request with new partitions
		for _, s := range r.brokers.sent() {
			isNew := false
			for _, b := range s.batches {
				isNew = isNew || !known[b.partition]
				known[b.partition] = true
			}
			if isNew {
				require.False(t, s.sent.Before(responded))
				responded = s.responded
			}
		}
	})
}

// Before TV2, the session has added the partitions, and no request waits.
func TestNewPartitionsDoNotWaitBeforeTV2(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.session.version = 0
		release := r.holdAll()
		r.begin()
		r.produce(0, "a")
		r.produce(1, "b")
		synctest.Wait()
		require.Len(t, r.brokers.sent(), 2)
		release()
		r.commit()
	})
}

// New partitions that can be sent at the same time are in one request: a second one would
// have to wait for the response to the first.
func TestNewPartitionsAreSentTogether(t *testing.T) {
	type delay struct {
		begin func(r *rig) (end func())
		value string
	}
	each(t, map[string]delay{
		"after the markers of the last transaction": {func(r *rig) func() { return r.session.holdMarkers() }, "v"},
		"after a search for their leaders": {func(r *rig) func() {
			r.cluster.set("t", 1, -1, -1, -1, -1, -1, -1)
			return func() { r.cluster.set("t", 1, 1, 1, 1, 1, 1, 1) }
		}, "v"},
		"after workers have summed large batches": {func(r *rig) func() { return r.session.holdMarkers() }, string(make([]byte, 500_000))},
	}, func(t *testing.T, delay delay) {
		r := newRig(t)
		r.cluster.set("t", 1, 1, 1, 1, 1, 1, 1)
		end := delay.begin(r)
		r.begin()
		p := &promised{r: r}
		for i := range int32(6) {
			p.produce(i, delay.value)
		}
		synctest.Wait()
		require.Empty(t, r.brokers.sent())
		end()
		r.commit()
		p.require(6, nil)
		require.Len(t, r.brokers.sent(), 1)
	})
}

// slowCompressor takes a second for a batch that contains "slow".
type slowCompressor struct{}

func (slowCompressor) Compress(_ *bytes.Buffer, src []byte, _ ...kgo.CompressFlag) ([]byte, kgo.CompressionCodecType) {
	if bytes.Contains(src, []byte("slow")) {
		time.Sleep(time.Second) // the bubble's clock
	}
	return nil, kgo.CodecNone
}

// But they do not wait for each other if compression takes long.
func TestNewPartitionsDoNotWaitForSlowCompression(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, func(_ *rig, o *writer.Options) { o.Compressor = slowCompressor{} })
		writeMarkers := r.session.holdMarkers()
		r.begin()
		p := r.produce(0, "quick").produce(2, "slow")
		bubble.Pass(20 * time.Millisecond)
		writeMarkers()
		synctest.Wait()
		require.Equal(t, []string{"quick"}, p.values())
		r.commit()
		p.require(2, nil)
	})
}

// holdNode delays a node's responses until release is called.
func (r *rig) holdNode(node int32) (release func()) {
	hold := make(chan struct{})
	r.brokers.set(func(n int32, _ int, _ *kmsg.ProduceRequest) *reply {
		if n == node {
			return &reply{append: true, wait: hold}
		}
		return nil
	})
	return func() { close(hold) }
}

// If a broker does not respond, new partitions of other brokers wait for half a second.
func TestNewPartitionsWaitForASilentBrokerOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		release := r.holdNode(1)
		r.begin()
		p := r.produce(0, "a")
		synctest.Wait()
		begun := time.Now()
		require.NoError(t, r.src.ProduceSync(bg, rec(1, "b")).FirstErr())
		require.Equal(t, 500*time.Millisecond, time.Since(begun))
		require.Zero(t, p.len())
		release()
		r.commit()
		p.require(1, nil)
	})
}

// A new partition that has to wait does not hold up others of the same broker.
func TestNewPartitionsDoNotHoldUpOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		release := r.holdNode(2)
		r.begin()
		require.NoError(t, r.src.ProduceSync(bg, rec(0, "a")).FirstErr())
		p := r.produce(1, "new, at the other broker")
		synctest.Wait()
		p.produce(2, "new, too")
		synctest.Wait()
		begun := time.Now()
		for range 3 {
			require.NoError(t, r.src.ProduceSync(bg, rec(0, "b")).FirstErr())
		}
		require.Zero(t, time.Since(begun))
		require.Zero(t, p.len())
		release()
		r.commit()
		p.require(2, nil)
	})
}

// While the session adds something else to the transaction, new partitions wait.
func TestSessionHoldsNewPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		respond := r.brokers.holdFirst()
		tx := r.begin()
		r.produce(0, "a")
		synctest.Wait()
		held := make(chan func())
		go func() { held <- tx.participants[0].(transport.NewPartitionsHolder).HoldNewPartitions(bg) }()
		synctest.Wait()
		select {
		case <-held:
			t.Fatal("it must wait for the request with a new partition")
		default:
		}
		respond()
		release := <-held
		p := r.produce(2, "new")
		require.NoError(t, r.src.ProduceSync(bg, rec(0, "b")).FirstErr())
		require.Zero(t, p.len())
		release()
		synctest.Wait()
		p.require(1, nil)
		r.commit()
	})
}

func TestRejectedPartitionsAreRetriedTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.cluster.set("t", 1, 1, 1, 1, 1, 1, 1)
		r.brokers.first(1, reply{code: kerr.ConcurrentTransactions.Code})
		written := r.session.holdMarkers()
		r.begin()
		p := &promised{r: r}
		for i := range int32(6) {
			p.produce(i, "v")
		}
		written()
		r.commit()
		p.require(6, nil)
		require.Len(t, r.brokers.sent(), 2)
	})
}
