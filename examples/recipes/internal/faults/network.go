//go:build unix

package main

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"strconv"
	"sync"
)

// network is one process's way to the nodes, which can be cut without changing the program. It has a proxy for each
// node, and replaces the nodes' addresses in the responses with those of the proxies.
type network struct {
	proxies []proxy
	open    sync.RWMutex // is locked during a cut, which delays all bytes as a network partition does
}

type proxy struct {
	net.Listener

	node string
	// The addresses as Kafka encodes them. Both have the same host, so a response keeps its size.
	nodeBytes, ownBytes []byte
}

func listen(nodes []string) (*network, error) {
	n := new(network)
	for _, node := range nodes {
		host, port, err := net.SplitHostPort(node)
		if err != nil {
			return nil, err
		}
		nodePort, err := strconv.Atoi(port)
		if err != nil {
			return nil, err
		}
		l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
		if err != nil {
			return nil, err
		}
		encode := func(port int) []byte { return binary.BigEndian.AppendUint32([]byte(host), uint32(port)) }
		n.proxies = append(n.proxies, proxy{l, node, encode(nodePort), encode(l.Addr().(*net.TCPAddr).Port)})
	}
	for _, p := range n.proxies {
		go n.serve(p)
	}
	return n, nil
}

func (n *network) seeds() (addresses []string) {
	for _, p := range n.proxies {
		addresses = append(addresses, p.Addr().String())
	}
	return addresses
}

func (n *network) cut()       { n.open.Lock() }
func (n *network) reconnect() { n.open.Unlock() }

func (n *network) awaitOpen() {
	n.open.RLock()
	defer n.open.RUnlock()
}

func (n *network) close() {
	for _, p := range n.proxies {
		_ = p.Close()
	}
}

func (n *network) serve(p proxy) {
	for {
		client, err := p.Accept()
		if err != nil {
			return
		}
		go func() {
			defer client.Close()
			n.awaitOpen()
			node, err := net.Dial("tcp", p.node)
			if err != nil {
				return
			}
			go n.forward(client, node, func(request []byte) []byte { return request })
			n.forward(node, client, n.withOwnAddresses)
		}()
	}
}

// forward copies requests or responses until one side fails, and then closes the other.
func (n *network) forward(from, to net.Conn, edit func([]byte) []byte) {
	defer to.Close()
	defer n.awaitOpen() // a close is delayed too
	for {
		var size [4]byte
		if _, err := io.ReadFull(from, size[:]); err != nil {
			return
		}
		body := make([]byte, binary.BigEndian.Uint32(size[:]))
		if _, err := io.ReadFull(from, body); err != nil {
			return
		}
		n.awaitOpen()
		if _, err := to.Write(append(size[:], edit(body)...)); err != nil {
			return
		}
	}
}

func (n *network) withOwnAddresses(response []byte) []byte {
	for _, p := range n.proxies {
		response = bytes.ReplaceAll(response, p.nodeBytes, p.ownBytes)
	}
	return response
}
