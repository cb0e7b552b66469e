package transport

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// ProduceLane is a [Lane] for Produce requests. It is safe for concurrent use, but see Produce for
// the order of requests.
type ProduceLane Lane

// ProduceLane returns the lane for one writer. Fixed lanes are chosen round-robin.
func (c *Client) ProduceLane() *ProduceLane {
	n := c.nextProduce.Add(1) - 1
	if c.producePool != nil {
		return &ProduceLane{c: c, pool: c.producePool, sender: sender{serial: n}, limit: MaxLanes}
	}
	return c.produceLanes[n%uint32(len(c.produceLanes))]
}

// Produce sends req to node asynchronously. The request completes on a response, a network
// error, kgo's timeout, or Close. It takes no context because on cancellation kgo would
// close the connection and fail other producers' requests.
//
// written is called at most once, when req has been encoded. done is called exactly once,
// with the response or an error. If maybeSent is false, no byte of req left the process; if
// the error is also kerr.UnsupportedVersion, a retry cannot help. Both callbacks run on the
// lane's goroutines and must not block. The caller must not modify req or reuse its memory
// until done is called.
//
// Requests to a node arrive in order if each is issued only after the previous request's
// written or done callback.
func (l *ProduceLane) Produce(node int32, req kmsg.Request, written func(), done func(resp kmsg.Response, maybeSent bool, err error)) {
	running := l.c.spawn(func() {
		t := wire.Track(req)
		if written != nil {
			t.OnWritten(written)
		}
		lc, resp, err := l.send(node, t)
		l.c.produceTimes.note(node, err == nil)
		l.c.obstacles.throttles.note(node, resp)
		if err != nil {
			err = l.failure(lc, node, t, sendError(err))
		}
		done(resp, t.Written(), err)
	})
	if !running {
		go done(nil, false, kgo.ErrClientClosed)
	}
}

// send sends t, and returns the lane that it tried last.
func (l *ProduceLane) send(node int32, t wire.Tracked) (*lazyClient, kmsg.Response, error) {
	for {
		lc, held, err := (*Lane)(l).acquire(l.c.ctx, node)
		if err != nil {
			return lc, nil, err
		}
		var resp kmsg.Response
		cl, err := lc.client()
		if err == nil {
			lc.discover(l.c.ctx, cl)
			held.guard(t)
			resp, err = wire.Send(context.Background(), lc.broker(cl, node), t)
		}
		how := endingOf(err, t.Written(), false)
		(*Lane)(l).release(held, how)
		if how != notConnected {
			return lc, resp, err
		}
	}
}

// failure returns the error to report for a request that got no response.
func (l *ProduceLane) failure(lc *lazyClient, node int32, t wire.Tracked, err error) error {
	if l.c.ctx.Err() != nil {
		return kgo.ErrClientClosed
	}
	if t.Written() {
		return err
	}
	err = l.c.RetryLogin(err)
	// Only the user's version caps can rule out Produce on every broker.
	if l.c.minVersions != nil || !l.c.capsHave(keyProduce) {
		var class Class
		class, err = l.c.classifyUnsent(l.c.ctx, node, t, err)
		if class == ClassUnsupported {
			return err
		}
	}
	lc.refreshBrokers() // the node may have restarted at another address
	return err
}
