package faultnet

import (
	"net"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// learn records the node IDs and addresses in the body of a Metadata response.
func (n *Net) learn(version int16, body []byte) {
	resp := kmsg.NewPtrMetadataResponse()
	resp.SetVersion(version)
	if resp.ReadFrom(body) != nil || len(resp.Brokers) == 0 {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.brokers = resp.Brokers
	for _, b := range resp.Brokers {
		n.nodes[hostPort(b)] = b.NodeID
	}
}

func hostPort(b kmsg.MetadataResponseBroker) string {
	return net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port)))
}

func (n *Net) nodeLocked(addr string) int32 {
	if node, ok := n.nodes[addr]; ok {
		return node
	}
	return Any
}

// Name sets the node ID of an address, so that the Net need not learn it from a Metadata
// response.
func (n *Net) Name(addr string, node int32) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.nodes[addr] = node
}

// Addr returns the address of a node in the last Metadata response.
func (n *Net) Addr(node int32) (addr string, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, b := range n.brokers {
		if b.NodeID == node {
			return hostPort(b), true
		}
	}
	return "", false
}
