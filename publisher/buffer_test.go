package publisher_test

import (
	"context"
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
				fillsBuffer := start(k.Ctx(), pub, record(0, "a"), record(0, "b"))
				r := <-start(k.Within(time.Millisecond), pub, record(0, "x"))
				requireNotCommitted(k, r.err, context.DeadlineExceeded)
				require.ErrorContains(k, r.err, name)
				require.Equal(k, time.Millisecond, r.took)
				needsAllSpace := start(k.Ctx(), pub, record(0, "c"), record(0, "d"), record(0, "e"))
				k.requireSuccess(fillsBuffer, needsAllSpace)
				k.requireCommitted("a", "b", "c", "d", "e")
			})
		})
	}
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
