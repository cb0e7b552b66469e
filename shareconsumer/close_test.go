package shareconsumer_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
)

// closes runs Close with a context that ends soon, and asserts that it returns.
func (k *kit) closes(c *shareconsumer.Consumer) error {
	k.Helper()
	ended := make(chan error, 1)
	go func() { ended <- c.Close(k.Within(500 * time.Millisecond)) }()
	select {
	case err := <-ended:
		return err
	case <-k.Ctx().Done():
		require.Fail(k, "Close does not heed its context")
		return nil
	}
}

// Close returns the error of a mark that it could not send, unless OnAcks gets it.
func TestCloseReportsFailedMarks(t *testing.T) {
	each(t, func(k *kit) {
		for _, onAcks := range []bool{false, true} {
			k.produce(3)
			told := make(chan shareconsumer.AckResults, 3)
			var opts []shareconsumer.Opt
			if onAcks {
				opts = append(opts, shareconsumer.OnAcks(func(rs shareconsumer.AckResults) { told <- rs }))
			}
			c := k.consumer(opts...)
			c.MarkAcks(kgo.AckAccept, k.poll(c, 3)...)
			cut := k.inject(kmsg.ShareAcknowledge, faultnet.CutBefore, 1, 0)
			err := c.Close(k.Ctx())
			require.Equal(k, 1, cut.Hits())
			if onAcks {
				require.NoError(k, err)
				require.Error(k, (<-told).FirstErr())
			} else {
				require.ErrorContains(k, err, "offsets")
			}
			again := k.consumer()
			again.MarkAcks(kgo.AckAccept, k.poll(again, 3)...)
			require.NoError(k, again.Close(k.Ctx()))
		}
	})
}

// Close returns when its context is done even if OnAcks blocks. The records are still
// released.
func TestCloseWhileOnAcksBlocks(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("marked", "held")
		in, out := make(chan struct{}), make(chan struct{})
		c := k.consumer(shareconsumer.OnAcks(func(shareconsumer.AckResults) {
			close(in)
			<-out
		}))
		k.poll(c, 2)[0].Ack(kgo.AckAccept)
		flushed := make(chan struct{})
		go func() {
			defer close(flushed)
			_, _ = c.FlushAcks(k.Ctx())
		}()
		<-in
		err := k.closes(c)
		defer close(out)
		require.ErrorIs(k, err, context.DeadlineExceeded)
		<-flushed
		_, err = c.Poll(k.Ctx(), 1)
		require.ErrorIs(k, err, shareconsumer.ErrClosed)
		require.Equal(k, "held", string(k.poll(k.consumer(), 1)[0].Value))
	})
}

// OnAcks calls Close, which would wait for OnAcks. It returns when its context is done.
func TestCloseFromOnAcks(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("marked", "held")
		var c *shareconsumer.Consumer
		ended := make(chan error, 1)
		c = k.consumer(shareconsumer.OnAcks(func(shareconsumer.AckResults) { ended <- c.Close(k.Within(500 * time.Millisecond)) }))
		k.poll(c, 2)[0].Ack(kgo.AckAccept)
		_, _ = c.FlushAcks(k.Ctx())
		select {
		case err := <-ended:
			require.ErrorIs(k, err, context.DeadlineExceeded)
		case <-k.Ctx().Done():
			require.Fail(k, "Close waits for itself")
		}
		require.Equal(k, "held", string(k.poll(k.consumer(), 1)[0].Value))
	})
}

// Close returns when its context is done, although a hook does not return.
func TestCloseWhileAHookBlocks(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("a")
		in, out := make(chan struct{}, 10), make(chan struct{})
		c, h := k.hooked(func(*shareconsumer.Consumer) {
			in <- struct{}{}
			<-out
		})
		polled := k.polling(k.Ctx(), c, 1)
		<-in
		require.ErrorIs(k, k.closes(c), context.DeadlineExceeded)
		require.ErrorIs(k, (<-polled).err, shareconsumer.ErrClosed)
		close(out)
		require.Eventually(k, func() bool {
			h.mu.Lock()
			defer h.mu.Unlock()
			return h.told["a"] == 1 && h.buffered["a"] == 0
		}, 30*time.Second, 5*time.Millisecond, "the record leaves the buffer that nobody polls any more")
	})
}

// SIGTERM ends the context of main before the deferred Close(ctx) runs. Close still sends
// the marks and releases the other records, so that nobody waits for their locks.
func TestCloseWithCanceledContextAcknowledges(t *testing.T) {
	each(t, func(k *kit) {
		k.write("marked", "held")
		c := k.consumer()
		recs := k.poll(c, 2)
		recs[0].Ack(kgo.AckAccept)
		ended, cancel := context.WithCancel(k.Ctx())
		cancel()
		require.NoError(k, c.Close(ended))
		require.Equal(k, "held", string(k.poll(k.consumer(), 1)[0].Value))
	})
}

// A second Close has nothing to wait for, so its context does not matter.
func TestCloseAgainWithCanceledContext(t *testing.T) {
	embedded(t, func(k *kit) {
		c := k.consumer()
		require.NoError(k, c.Close(k.Ctx()))
		ended, cancel := context.WithCancel(k.Ctx())
		cancel()
		for range 100 {
			require.NoError(k, c.Close(ended))
		}
	})
}

// A broker holds a fetch for up to 30 s. Close does not wait for it, and the records that
// it would have got go to another member.
func TestCloseDuringLongPoll(t *testing.T) {
	t.Parallel()
	for _, first := range []bool{true, false} {
		t.Run(fmt.Sprintf("first of its session %t", first), func(t *testing.T) {
			each(t, func(k *kit) {
				c := k.consumer(shareconsumer.MaxWait(30 * time.Second))
				if !first {
					k.write("accepted")
					c.MarkAcks(kgo.AckAccept, k.poll(c, 1)...)
					k.flush(c)
				}
				fetches := k.Requests(kmsg.ShareFetch) + 1
				polled := k.polling(k.Ctx(), c, 1)
				require.NoError(k, k.Net.WaitRequests(k.Ctx(), int16(kmsg.ShareFetch), fetches))
				require.NoError(k, c.Close(context.Background()), "within the limit of Close")
				require.ErrorIs(k, (<-polled).err, shareconsumer.ErrClosed)
				k.write("next")
				next := k.poll(k.consumer(), 1)[0]
				require.Equal(k, "next", string(next.Value))
				k.Logf("delivered %d times", next.DeliveryCount())
			})
		})
	}
}

// A consumer that has never reached a broker has no group to leave, so Close is quick.
func TestCloseBeforeAnyBrokerIsReached(t *testing.T) {
	embedded(t, func(k *kit) {
		c := k.consumer()
		k.Net.DownAll()
		_, err := c.Poll(k.Within(300*time.Millisecond), 1)
		require.ErrorIs(k, err, context.DeadlineExceeded)
		ctx := k.Within(8 * time.Second) // less than what Close gives the coordinator
		require.NoError(k, c.Close(ctx))
		require.NoError(k, ctx.Err())
	})
}

// A consumer is closed while its join has no response. It leaves the group, which may know
// it.
func TestCloseWhileJoining(t *testing.T) {
	embedded(t, func(k *kit) {
		c := k.consumer()
		held := k.inject(kmsg.ShareGroupHeartbeat, faultnet.Delay, 1, 0)
		polled := make(chan struct{})
		go func() {
			defer close(polled)
			_, _ = c.Poll(k.Ctx(), 1)
		}()
		require.NoError(k, held.WaitHits(k.Ctx(), 1))
		members := func() int {
			req := kmsg.NewPtrShareGroupDescribeRequest()
			req.GroupIDs = []string{k.group}
			resp, err := req.RequestWith(k.Ctx(), k.raw)
			if err != nil {
				k.Error(err)
				return -1
			}
			return len(resp.Groups[0].Members)
		}
		require.Eventually(k, func() bool { return members() == 1 }, 30*time.Second, 5*time.Millisecond, "it is in the group")
		closed := make(chan error, 1)
		go func() { closed <- c.Close(k.Ctx()) }()
		<-polled // Close has begun
		held.Release()
		require.NoError(k, <-closed)
		require.Zero(k, members(), "it has left")
	})
}

// All brokers are dead. Two calls of Close return when their contexts end, and the calls
// in progress with them.
func TestCloseWithDeadBrokers(t *testing.T) {
	embedded(t, func(k *kit) {
		k.produce(2)
		c := k.consumer()
		k.poll(c, 2)
		polled := k.polling(context.Background(), c, 1)
		k.Net.BlackholeAll()
		defer k.Net.HealAll()
		began := time.Now()
		closed := make(chan error, 2)
		for range 2 {
			go func() { closed <- c.Close(k.Within(time.Second)) }()
		}
		require.Error(k, errors.Join(<-closed, <-closed))
		require.Less(k, time.Since(began), 5*time.Second)
		require.ErrorIs(k, (<-polled).err, shareconsumer.ErrClosed)
		_, err := c.Poll(k.Ctx(), 1)
		require.ErrorIs(k, err, shareconsumer.ErrClosed)
		_, err = c.FlushAcks(k.Ctx())
		require.ErrorIs(k, err, shareconsumer.ErrClosed)
		require.ErrorIs(k, c.Renew(k.Ctx()), shareconsumer.ErrClosed)
	})
}
