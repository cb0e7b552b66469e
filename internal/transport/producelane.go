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

// ProduceLane returns one of the produce lanes, in turn, so that producers spread over several
// connections: a broker serves the requests of a connection one after the other. A producer
// keeps its lane, which keeps its requests in order.
func (c *Client) ProduceLane() *ProduceLane {
	return c.produceLanes[(c.nextProduce.Add(1)-1)%uint32(len(c.produceLanes))]
}

// Produce sends req to node and returns at once. A request ends with its answer, a network
// error, kgo's timeout, or Close. There is no context, because kgo would close the connection
// when it ends, and with it fail the requests of other producers.
//
// written is called at most once, when req has been encoded. done is called exactly once, with
// the answer or an error. If maybeSent is false, no byte of req has left the process, and if
// the error then is kerr.UnsupportedVersion, a retry is of no use. Both are called from
// goroutines of the lane and must not block. The caller must not change req, nor reuse its
// memory, before done is called.
//
// Requests for a node arrive in order if each is issued only after written or done of the one
// before.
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
