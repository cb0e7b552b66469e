package publisher_test

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestCallWaitsForBufferSpaceUntilItsContextIsDone(t *testing.T) {
	for name, limit := range map[string]kgo.ProducerOpt{
		"MaxBufferedRecords": kgo.MaxBufferedRecords(2),
		"MaxBufferedBytes":   kgo.MaxBufferedBytes(2),
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(k *kit) {
				pub := k.publisher(kgo.MaxBufferedRecords(3), limit)
				k.delay(kmsg.Produce, 50*time.Millisecond)
				fillBuffer := []<-chan result{start(k.Ctx(), pub, record(0, "a")), start(k.Ctx(), pub, record(0, "b"))}
				r := <-start(k.Within(time.Millisecond), pub, record(0, "x"))
				requireNotCommitted(k, r.err, context.DeadlineExceeded)
				require.ErrorContains(k, r.err, name)
				require.Equal(k, time.Millisecond, r.took)
				exceedsBuffer := start(k.Ctx(), pub, record(0, "c"), record(0, "d"), record(0, "e"))
				k.requireSuccess(append(fillBuffer, exceedsBuffer)...)
				k.requireCommitted("a", "b", "c", "d", "e")
			})
		})
	}
}

func TestLargeCallsTakeTurnsAndLeaveHalfOfTheBuffer(t *testing.T) {
	for name, limit := range map[string]kgo.ProducerOpt{"records": kgo.MaxBufferedRecords(4), "bytes": kgo.MaxBufferedBytes(4)} {
		for _, size := range []int{3, 4, 9} {
			t.Run(fmt.Sprint(size, " ", name), func(t *testing.T) {
				inBubble(t, func(k *kit) {
					pub := k.publisher(limit)
					k.delay(kmsg.Produce, 50*time.Millisecond)
					startCall := func(size int) <-chan result {
						records := make([]*kgo.Record, size)
						for i := range records {
							records[i] = record(0, "x")
						}
						return start(k.Ctx(), pub, records...)
					}
					calls := []<-chan result{startCall(size), startCall(size)}
					require.Equal(k, 1, pub.Stats().WaitingForBuffer, "the second large call")
					calls = append(calls, startCall(1), startCall(1))
					require.Equal(k, 1, pub.Stats().WaitingForBuffer, "small calls pass it")
					calls = append(calls, startCall(1))
					require.Equal(k, 2, pub.Stats().WaitingForBuffer, "the buffer is full")
					k.requireSuccess(calls...)
				})
			})
		}
	}
}

func TestWaitingLargeCallKeepsItsPlace(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher(kgo.MaxBufferedRecords(4))
		const roundTrip = 50 * time.Millisecond
		k.delay(kmsg.Produce, roundTrip)
		var large []<-chan result
		for range 3 {
			large = append(large, start(k.Ctx(), pub, record(0, "a"), record(0, "b"), record(0, "c")))
		}
		small, _ := k.startMany(pub, 0, 100)
		require.Less(k, k.requireSuccess(large...), 10*roundTrip)
		require.Greater(k, k.requireSuccess(small...), 20*roundTrip)
	})
}

func TestCanceledCallStopsHoldingUpSmallerOnes(t *testing.T) {
	inBubble(t, func(k *kit) {
		pub := k.publisher(kgo.MaxBufferedRecords(4))
		k.delay(kmsg.Produce, 50*time.Millisecond)
		calls, _ := k.startMany(pub, 0, 3)
		canceled := start(k.Within(time.Millisecond), pub, record(0, "a"), record(0, "b"))
		calls = append(calls, start(k.Ctx(), pub, record(0, "c")))
		require.Equal(k, 2, pub.Stats().WaitingForBuffer, "the last call fits, but must not pass")
		require.Error(k, (<-canceled).err)
		synctest.Wait()
		require.Zero(k, pub.Stats().WaitingForBuffer)
		k.requireSuccess(calls...)
	})
}

// The limits are those of docs/reference/publisher.md. Copies for all callers would take 160 MB.
func TestHeapOfBlockedCallersStaysWithinTheDocumentedLimit(t *testing.T) {
	const (
		callers     = 10_000
		bufferBytes = 8 << 20
		perID       = 2 * 512 << 10 // a group, as copies and encoded
		perCaller   = 1000 + 500
		limit       = bufferBytes + 32*perID + callers*perCaller
	)
	liveHeap := func() int {
		runtime.GC()
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	inBubble(t, func(k *kit) {
		pub := k.publisher(kgo.MaxBufferedBytes(bufferBytes), kgo.ProducerBatchCompression(kgo.NoCompression()))
		value := make([]byte, 16_000)
		records := make([]*kgo.Record, callers)
		for i := range records {
			records[i] = &kgo.Record{Topic: "t", Partition: int32(i % partitions), Value: value}
		}
		k.Net.DownAll()
		before := liveHeap()
		ctx := k.Within(time.Minute)
		errs := make(chan error)
		for _, r := range records {
			go func() { errs <- pub.Publish(ctx, r) }()
		}
		peak := 0
		for pause := 100 * time.Millisecond; pause < 30*time.Second; pause *= 2 {
			time.Sleep(pause) // the bubble's clock
			synctest.Wait()
			peak = max(peak, liveHeap()-before)
		}
		k.Logf("live heap: %d bytes at most, %d in the end; the limit is %d", peak, liveHeap()-before, limit)
		for range callers {
			requireNotCommitted(k, <-errs, context.DeadlineExceeded)
		}
		require.Less(k, peak, limit)
	})
}
