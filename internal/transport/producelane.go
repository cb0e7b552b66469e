package transport

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/wire"
)

// ProduceLane is one kgo client for Produce requests. It is safe for concurrent use, but see
// Produce for the order of requests.
type ProduceLane struct {
	c    *Client
	lazy *lazyClient
}

// ProduceLane returns a produce lane, chosen round-robin to spread producers over several
// connections, because a broker serves each connection sequentially. A producer stays on
// one lane so that its requests remain in order.
func (c *Client) ProduceLane() *ProduceLane {
	return c.produceLanes[(c.nextProduce.Add(1)-1)%uint32(len(c.produceLanes))]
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
		resp, err := l.send(node, t)
		done(resp, t.Written(), err)
	})
	if !running {
		go done(nil, false, kgo.ErrClientClosed)
	}
}

func (l *ProduceLane) send(node int32, t wire.Tracked) (kmsg.Response, error) {
	cl, err := l.lazy.client()
	if err != nil {
		return nil, err
	}
	l.lazy.discover(l.c.ctx, cl)
	resp, err := wire.Send(context.Background(), l.lazy.broker(cl, node), t)
	if err == nil {
		return resp, nil
	}
	if l.lazy.isClosed() {
		return nil, kgo.ErrClientClosed
	}
	if t.Written() {
		return nil, err
	}
	// Only the user's version caps can rule out Produce on every broker.
	if l.c.minVersions != nil || !l.c.capsHave(keyProduce) {
		var class Class
		if class, err = l.c.classifyUnsent(l.c.ctx, node, t, err); class == ClassUnsupported {
			return nil, err
		}
	}
	l.lazy.refreshBrokers() // the node may have restarted at another address
	return nil, err
}
