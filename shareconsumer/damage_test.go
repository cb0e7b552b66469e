package shareconsumer_test

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
)

// damage calls change on the batch at offset 2 of partition 0 each time it is fetched. The
// result replaces the response from that batch onward.
func (k *kit) damage(change func(batch, rest []byte) []byte) *faultnet.Injection {
	return k.onFetch(func(_ *kmsg.ShareFetchRequest, resp *kmsg.ShareFetchResponse) {
		for i := range resp.Topics {
			for j := range resp.Topics[i].Partitions {
				rp := &resp.Topics[i].Partitions[j]
				at := 0
				for _, b := range batchesOf(rp.Records) {
					if binary.BigEndian.Uint64(b) == 2 {
						tail := append([]byte(nil), change(b, rp.Records[at+len(b):])...)
						rp.Records = append(rp.Records[:at:at], tail...)
						break
					}
					at += len(b)
				}
			}
		}
	})
}

// A batch is damaged on its way. The consumer rejects exactly its offsets, reports them,
// and returns the records behind it.
func TestDamagedBatch(t *testing.T) {
	t.Parallel()
	flip := func(at int) func(batch, rest []byte) []byte {
		return func(batch, rest []byte) []byte {
			if at < 0 {
				at += len(batch)
			}
			batch[at] ^= 0x5a
			return append(batch, rest...)
		}
	}
	for name, d := range map[string]struct {
		change func(batch, rest []byte) []byte
		behind bool // what is behind it cannot be found either
		real   bool // also on a real broker: it is the same to it which damage is done
	}{
		"a value":           {change: flip(-2), real: true},
		"checksum":          {change: flip(17)},
		"magic":             {change: flip(16)},
		"compression":       {change: flip(22)},
		"number of records": {change: flip(60)},
		"offsets":           {change: flip(26)},
		"length too long":   {change: flip(8), behind: true},
		"cut short": {behind: true, real: true, change: func(batch, _ []byte) []byte {
			return batch[:len(batch)-1]
		}},
		"cut in its header": {behind: true, change: func(batch, _ []byte) []byte {
			return batch[:30]
		}},
		"cut in its length": {behind: true, change: func(batch, _ []byte) []byte {
			return batch[:10]
		}},
	} {
		t.Run(name, func(t *testing.T) {
			test := func(k *kit) {
				k.write("0", "1")
				k.write("2", "3", "4")
				k.write("5")
				var mu sync.Mutex
				rejected := 0
				sent := k.acksSent()
				damaged := k.damage(d.change)
				c := k.consumer(shareconsumer.OnAcks(func(rs shareconsumer.AckResults) {
					mu.Lock()
					defer mu.Unlock()
					for _, r := range rs {
						if r.Status != kgo.AckAccept || r.Err != nil {
							rejected++
						}
					}
				}))
				want := map[string]bool{"0": true, "1": true}
				lost := map[int64]bool{2: true, 3: true, 4: true}
				if d.behind {
					lost[5] = true
				} else {
					want["5"] = true
				}
				got := make(map[string]bool)
				said := make(map[int64]bool)
				for ctx := k.Ctx(); len(got)+len(said) < 6; {
					b, err := c.Poll(ctx, 10)
					require.NoError(k, err, "%v are there, %v are said to be damaged", got, said)
					for _, r := range b.Records {
						require.False(k, got[string(r.Value)])
						got[string(r.Value)] = true
						r.Ack(kgo.AckAccept)
					}
					for _, e := range b.Errs {
						require.Equal(k, k.Topic, e.Topic)
						require.Zero(k, e.Partition)
						require.ErrorIs(k, e, kerr.CorruptMessage)
						var corrupt *shareconsumer.CorruptRecordsError
						require.ErrorAs(k, e, &corrupt)
						for o := corrupt.First; o <= corrupt.Last; o++ {
							require.False(k, said[o], "twice")
							said[o] = true
						}
					}
				}
				require.Equal(k, want, got)
				require.Equal(k, lost, said)
				k.flush(c)
				require.Positive(k, damaged.Hits())
				damaged.Remove()
				k.beginsAt(c, 6)
				for o, status := range sent() {
					require.Equal(k, lost[o], status == int8(kgo.AckReject), "offset %d: %d", o, status)
				}
				mu.Lock()
				require.Zero(k, rejected, "a damaged batch is nobody's mark")
				mu.Unlock()
			}
			if d.real {
				each(t, test)
			} else {
				embedded(t, test)
			}
		})
	}
}

// A maximum-size response may end in the middle of a batch. That is not corruption.
func TestFullFetch(t *testing.T) {
	each(t, func(k *kit) {
		const batches = 20
		want := make(map[string]int)
		for i := range batches {
			raw := make([]byte, 1000+97*i)
			_, _ = rand.Read(raw) // does not compress
			v := string(raw)
			want[v]++
			k.raw.Produce(context.Background(), &kgo.Record{Value: []byte(v)}, nil)
			require.NoError(k, k.raw.Flush(k.Ctx())) // a batch each
		}
		var cut atomic.Int64
		k.onFetch(func(_ *kmsg.ShareFetchRequest, resp *kmsg.ShareFetchResponse) {
			for _, rt := range resp.Topics {
				for _, rp := range rt.Partitions {
					n := 0
					for _, b := range batchesOf(rp.Records) {
						n += len(b)
					}
					if n != len(rp.Records) {
						cut.Add(1)
					}
				}
			}
		})
		c := k.consumer(shareconsumer.MaxBytes(5000))
		got := make(map[string]int)
		for ctx := k.Ctx(); len(got) < batches; {
			b, err := c.Poll(ctx, 10)
			require.NoError(k, err)
			require.Empty(k, b.Errs)
			for _, r := range b.Records {
				got[string(r.Value)]++
				r.Ack(kgo.AckAccept)
			}
		}
		require.Equal(k, want, got)
		k.flush(c)
		k.beginsAt(c, batches)
		k.Logf("%d responses end in the middle of a batch", cut.Load())
	})
}

// limitedDecompressor fails for a batch of more than 100 kB.
type limitedDecompressor struct{}

var errTooLarge = errors.New("the batch is too large")

func (limitedDecompressor) Decompress(src []byte, codec kgo.CompressionCodecType) ([]byte, error) {
	plain, err := kgo.DefaultDecompressor().Decompress(src, codec)
	if len(plain) > 100_000 {
		return nil, errTooLarge
	}
	return plain, err
}

// kgo returns no error for such a batch if an earlier batch of the fetch had records.
func TestRecordsBehindABatchThatCannotBeDecompressedAreReturned(t *testing.T) {
	each(t, func(k *kit) {
		k.write("before")
		k.write(strings.Repeat("large", 40_000))
		k.write("behind")
		c := k.consumer(shareconsumer.WithDecompressor(limitedDecompressor{}))
		var recs []*shareconsumer.Record
		var errs []shareconsumer.PartitionError
		for ctx := k.Ctx(); len(recs)+len(errs) < 3; {
			b, err := c.Poll(ctx, 10)
			require.NoError(k, err)
			recs = append(recs, b.Records...)
			errs = append(errs, b.Errs...)
		}
		require.Equal(k, map[string]int{"before": 1, "behind": 1}, values(recs))
		require.ErrorContains(k, errs[0], "offsets 1 to 1 cannot be read")
		require.ErrorIs(k, errs[0], errTooLarge)
	})
}
