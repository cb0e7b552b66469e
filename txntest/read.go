package txntest

import (
	"context"
	"fmt"
	"net"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/internal/testkit/readback"
)

// directOpts returns the options of a client whose requests are neither encrypted nor
// counted, and that faults do not affect.
func (c *Cluster) directOpts() []kgo.Opt {
	byAddr := make(map[string]*node)
	var seeds []string
	for _, n := range c.nodes {
		byAddr[n.addr] = n
		if n.alive() {
			seeds = append(seeds, n.addr)
		}
	}
	if len(seeds) == 0 {
		seeds = c.ListenAddrs()
	}
	return []kgo.Opt{
		kgo.SeedBrokers(seeds...),
		kgo.SASL(plain.Auth{User: c.admin.user, Pass: c.admin.pass}.AsMechanism()),
		kgo.DisableClientMetrics(),
		kgo.Dialer(func(_ context.Context, network, addr string) (net.Conn, error) {
			n := byAddr[addr]
			dialErr := &net.OpError{Op: "dial", Net: network, Err: net.ErrClosed}
			if n == nil || !n.alive() {
				return nil, dialErr
			}
			ours, theirs := net.Pipe()
			cn := newConn(n, new(process), theirs, n.kfake.addr) // KillNode does not affect it
			if !c.spawn(cn.serve) {
				return nil, dialErr
			}
			return ours, nil
		}),
	}
}

// ReadCommitted returns the records of a topic that a read_committed consumer
// sees now, up to the last stable offset, ordered by partition and offset. It
// reads with franz-go, not with the sessions and consumers of this module. Faults do
// not affect it, and Requests does not count it.
func (c *Cluster) ReadCommitted(ctx context.Context, topic string) ([]*kgo.Record, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if !c.spawn(func() {
		select {
		case <-c.closing:
			cancel(errClosed)
		case <-ctx.Done():
		}
	}) {
		return nil, errClosed
	}
	rs, err := readback.Visible(ctx, c.directOpts(), topic)
	if err != nil {
		return nil, fmt.Errorf("txntest: %w", err)
	}
	return rs, nil
}
