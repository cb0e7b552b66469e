package shareconsumer_test

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
)

// fetchHooks counts what the hooks are told, and calls back.
type fetchHooks struct {
	call func()

	mu        sync.Mutex
	batches   int
	buffered  map[string]int // by value: what is in the buffer
	told      map[string]int // how often it came there
	polled    int            // how many records a Poll has returned
	unordered bool
}

func (h *fetchHooks) OnFetchBatchRead(kgo.BrokerMetadata, string, int32, kgo.FetchBatchMetrics) {
	h.mu.Lock()
	h.batches++
	h.mu.Unlock()
	h.call()
}

func (h *fetchHooks) OnFetchRecordBuffered(r *kgo.Record) {
	h.mu.Lock()
	h.buffered[string(r.Value)]++
	h.told[string(r.Value)]++
	h.mu.Unlock()
	h.call()
}

func (h *fetchHooks) OnFetchRecordUnbuffered(r *kgo.Record, polled bool) {
	h.mu.Lock()
	if polled {
		h.polled++
	}
	if h.buffered[string(r.Value)]--; h.buffered[string(r.Value)] < 0 {
		h.unordered = true
	}
	h.mu.Unlock()
	h.call()
}

// empty asserts that what came into the buffer has left it, and in this order.
func (h *fetchHooks) empty(k *kit) {
	k.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	require.False(k, h.unordered)
	for v, n := range h.buffered {
		require.Zero(k, n, v)
	}
}

// hooked is a consumer with hooks, which call fn.
func (k *kit) hooked(fn func(*shareconsumer.Consumer), opts ...shareconsumer.Opt) (*shareconsumer.Consumer, *fetchHooks) {
	k.Helper()
	var c *shareconsumer.Consumer
	h := &fetchHooks{buffered: make(map[string]int), told: make(map[string]int)}
	h.call = func() { fn(c) }
	nc := k.Client(kgo.WithHooks(h))
	c, err := shareconsumer.New(nc, k.group, append([]shareconsumer.Opt{shareconsumer.Topics(k.Topic)}, opts...)...)
	require.NoError(k, err)
	return c, h
}

// Each record that is buffered leaves the buffer once. Hooks may call the consumer.
func TestHooksCallBack(t *testing.T) {
	each(t, func(k *kit) {
		c, h := k.hooked(func(c *shareconsumer.Consumer) { c.GroupMetadata() })
		k.produce(4)
		ended := make(chan error, 1)
		go func() {
			for n := 0; n < 3; {
				b, err := c.Poll(k.Ctx(), 3-n)
				if err != nil {
					ended <- err
					return
				}
				n += len(b.Records)
			}
			ended <- c.Close(k.Ctx())
		}()
		select {
		case err := <-ended:
			require.NoError(k, err)
		case <-k.Ctx().Done():
			require.Fail(k, "the hook waits for the consumer, and the consumer for the hook")
		}
		require.Positive(k, h.batches)
		require.Equal(k, 3, h.polled)
		h.empty(k)
	})
}

// slowly is a decompressor that waits.
type slowly struct {
	kgo.Decompressor

	begun, release chan struct{}
}

func (s *slowly) Decompress(src []byte, codec kgo.CompressionCodecType) ([]byte, error) {
	if codec != 0 {
		s.begun <- struct{}{}
		<-s.release
	}
	return s.Decompressor.Decompress(src, codec)
}

// The consumer decompresses a batch. Other calls do not wait for that.
func TestAckWhileDecompressing(t *testing.T) {
	onRealClock(t, waitsForAMutex, func(k *kit) {
		slow := &slowly{kgo.DefaultDecompressor(), make(chan struct{}), make(chan struct{})}
		k.write("short")
		c := k.consumer(shareconsumer.WithDecompressor(slow))
		r := k.poll(c, 1)[0]
		long := strings.Repeat("long", 1000)
		k.write(long)
		got := k.polling(k.Ctx(), c, 1)
		select {
		case <-slow.begun:
		case b := <-got:
			require.Fail(k, "nothing is decompressed", "%d records", len(b.Records))
		}
		acked := make(chan struct{})
		go func() {
			defer close(acked)
			r.Ack(kgo.AckAccept)
		}()
		waits := false
		select {
		case <-acked:
		case <-k.Ctx().Done():
			waits = true
		}
		close(slow.release)
		require.False(k, waits, "a mark waits for the decompressor")
		b := <-got
		require.Len(k, b.Records, 1)
		require.Equal(k, long, string(b.Records[0].Value))
		k.flush(c)
	})
}

// An abort puts records back into the buffer. The hooks are called for that, and when the
// records leave it.
func TestHooksAfterAbort(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*kit, *shareconsumer.Consumer, []*shareconsumer.Record){
		"returned": func(k *kit, c *shareconsumer.Consumer, _ []*shareconsumer.Record) { k.poll(c, 2) },
		"marked": func(k *kit, c *shareconsumer.Consumer, recs []*shareconsumer.Record) {
			c.MarkAcks(kgo.AckAccept, recs...)
			k.flush(c)
			k.idle(c, 300*time.Millisecond)
		},
		"released": func(k *kit, c *shareconsumer.Consumer, _ []*shareconsumer.Record) { c.PauseFetchTopics(k.Topic) },
		"closed":   func(*kit, *shareconsumer.Consumer, []*shareconsumer.Record) {},
	} {
		t.Run(name, func(t *testing.T) {
			modes(t, func(k *kit) {
				c, h := k.hooked(func(c *shareconsumer.Consumer) { c.GroupMetadata() })
				k.produce(2)
				recs := k.poll(c, 2)
				s := k.session("id-" + k.group)
				require.NoError(k, s.Begin(k.Ctx()))
				k.stage(c, s, recs...)
				require.NoError(k, s.Abort(k.Ctx()))
				end(k, c, recs)
				require.NoError(k, c.Close(k.Ctx()))
				require.Equal(k, map[string]int{"0": 2, "1": 2}, h.told)
				h.empty(k)
			})
		})
	}
}
