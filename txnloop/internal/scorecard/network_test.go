package scorecard_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"net"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// traffic is a hook that counts the requests and bytes of clients.
type traffic struct {
	requests, fetches, transactions atomic.Int64
	produced, fetched               atomic.Int64 // bytes
}

func (t *traffic) OnBrokerE2E(_ kgo.BrokerMetadata, key int16, e kgo.BrokerE2E) {
	t.requests.Add(1)
	switch key {
	case kmsg.Produce.Int16():
		t.produced.Add(int64(e.BytesWritten))
	case kmsg.Fetch.Int16(), kmsg.ShareFetch.Int16():
		t.fetches.Add(1)
		t.fetched.Add(int64(e.BytesRead))
	case kmsg.EndTxn.Int16():
		t.transactions.Add(1)
	}
}

type dialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// network says how long a request takes to reach the broker.
type network struct{ roundTrip, replication time.Duration }

// delayOf adds the time for replication to the steps of a commit. kgo writes each request in one piece.
func (n network) delayOf(request []byte) time.Duration {
	const sizeBytes = 4
	switch kmsg.Key(binary.BigEndian.Uint16(request[sizeBytes:])) {
	case kmsg.Produce, kmsg.TxnOffsetCommit, kmsg.EndTxn:
		return n.roundTrip + n.replication
	default:
		return n.roundTrip
	}
}

// withDelay returns a dialer whose requests pass through n.
func withDelay(dial dialFunc, n network) dialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		open, cancel := context.WithCancel(context.WithoutCancel(ctx))
		c := &delayedConn{Conn: conn, network: n, inFlight: make(chan packet, 64), closed: open.Done(), cancel: cancel}
		go c.deliver()
		return c, nil
	}
}

// delayedConn queues writes instead of sleeping in them, so that pipelined requests share one delay.
type delayedConn struct {
	net.Conn

	network  network
	inFlight chan packet
	closed   <-chan struct{}
	cancel   context.CancelFunc
}

type packet struct {
	data      []byte
	arrivesAt time.Time
}

func (c *delayedConn) Write(data []byte) (int, error) {
	select {
	case c.inFlight <- packet{bytes.Clone(data), time.Now().Add(c.network.delayOf(data))}:
		return len(data), nil
	case <-c.closed:
		return 0, net.ErrClosed
	}
}

// SetWriteDeadline does nothing, or the deadline of one write would apply to the delivery of an earlier one.
func (*delayedConn) SetWriteDeadline(time.Time) error { return nil }

func (c *delayedConn) Close() error {
	c.cancel()
	return c.Conn.Close()
}

func (c *delayedConn) deliver() {
	defer c.Close()
	for {
		select {
		case p := <-c.inFlight:
			select {
			case <-time.After(time.Until(p.arrivesAt)):
			case <-c.closed:
				return
			}
			if _, err := c.Conn.Write(p.data); err != nil {
				return
			}
		case <-c.closed:
			return
		}
	}
}
