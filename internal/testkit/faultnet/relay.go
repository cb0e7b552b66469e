package faultnet

import (
	"context"
	"io"
	"net"
)

// Relay connects a client, whose connection a server has accepted, with a broker: faults act
// as if the client had dialed addr through the Net. dial opens the connection to the
// broker, and ctx bounds it. If the dial is refused, Relay closes the client's connection.
// It returns when both connections are closed.
func (n *Net) Relay(ctx context.Context, client net.Conn, addr string, dial DialFunc) error {
	defer client.Close()
	broker, err := n.dialWith(ctx, dial, "tcp", addr)
	if err != nil {
		return err
	}
	responses := make(chan struct{})
	go func() {
		defer close(responses)
		_, _ = io.Copy(client, broker)
		_ = client.Close() // stops the other direction
	}()
	_, err = io.Copy(broker, client)
	_ = broker.Close()
	<-responses
	return err
}
