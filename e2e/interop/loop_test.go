//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"hash/fnv"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

// balancers and hashers have the options that docs/migrating.md advises. The name "" selects ktxn's default.
var (
	balancers = map[string][]kgo.Opt{
		"range":       {kgo.Balancers(kgo.RangeBalancer())},
		"round robin": {kgo.Balancers(kgo.RoundRobinBalancer())},
		"sticky":      {kgo.Balancers(kgo.StickyBalancer())},
		"server side": {kgo.ServerSideBalancer()},
	}
	hashers = map[string]kgo.PartitionerHasher{
		"crc32":   kgo.SaramaHasher(crc32.ChecksumIEEE),
		"fnv1a":   kgo.SaramaCompatHasher(fnv32a),
		"murmur2": nil,
	}
)

func fnv32a(key []byte) uint32 {
	h := fnv.New32a()
	_, _ = h.Write(key) // never fails
	return h.Sum32()
}

// runLoop is the loop's process. It takes the commands in doc.go, but never continues after a halt.
func runLoop(args []string) error {
	brokers, input, output, group, balancer, hasher := args[0], args[1], args[2], args[3], args[4], args[5]
	m := &loopMember{output: output, commands: make(chan string, 16)}
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			m.commands <- lines.Text()
		}
		os.Exit(0) //nolint:forbidigo // the test has ended
	}()
	nc, err := netclient.New(kgo.SeedBrokers(strings.Split(brokers, ",")...), kgo.Dialer(m.dial), netclient.WithHooks(m),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)))
	if err != nil {
		return err
	}
	defer nc.Close()
	consumer := append([]kgo.Opt{kgo.SessionTimeout(sessionTimeout), kgo.HeartbeatInterval(heartbeatInterval)}, balancers[balancer]...)
	opts := []txnloop.Opt{txnloop.HandlerTimeout(5 * time.Second)} // its transactions time out after 15.1 s
	if h, ok := hashers[hasher]; ok {
		opts = append(opts, txnloop.ProducerOpts(kgo.RecordPartitioner(kgo.StickyKeyPartitioner(h))))
	}
	loop, err := txnloop.New(nc, txnloop.ConsumerGroup(group, []string{input}, consumer...), txnloop.Each(m.handle), opts...)
	if err != nil {
		return err
	}
	return loop.Run(context.Background())
}

type loopMember struct {
	output        string
	commands      chan string
	haltsAtEndTxn atomic.Bool
}

func (m *loopMember) handle(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	tx.Produce(ctx, copyOf(r, m.output), nil)
	select {
	case command := <-m.commands:
		_, err := tx.Enlist(&commandRunner{m, command}, txnsession.PhaseWork)
		return err
	default:
		return nil
	}
}

func copyOf(r *kgo.Record, topic string) *kgo.Record {
	return &kgo.Record{Topic: topic, Key: r.Key, Value: fmt.Appendf(nil, "%s loop", r.Value)}
}

func (*loopMember) OnLoopCommit(c txnloop.Commit) {
	if c.Records > 0 {
		fmt.Fprintln(os.Stdout, "committed")
	}
}

func halt() {
	fmt.Fprintln(os.Stdout, "halted")
	select {} // until the process is killed
}

// commandRunner is a participant, because the loop calls Flush when the transaction's output is written.
type commandRunner struct {
	member  *loopMember
	command string
}

func (c *commandRunner) Flush(context.Context) error {
	switch c.command {
	case "abort":
		fmt.Fprintln(os.Stdout, "aborted")
		return errors.New("told to abort")
	case "halt after output":
		halt()
	case "halt after offsets":
		c.member.haltsAtEndTxn.Store(true)
	}
	return nil
}

func (*commandRunner) Discard(context.Context) error { return nil }
func (*commandRunner) Settle(txnsession.Verdict)     {}

func (m *loopMember) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &haltingConn{conn, m}, nil
}

// haltingConn halts instead of sending EndTxn, since a loop has no hook between its offsets and its commit.
type haltingConn struct {
	net.Conn
	member *loopMember
}

func (c *haltingConn) Write(request []byte) (int, error) {
	const keyAt = 4 // after the length
	if c.member.haltsAtEndTxn.Load() && len(request) >= keyAt+2 && kmsg.Key(binary.BigEndian.Uint16(request[keyAt:])) == kmsg.EndTxn {
		halt()
	}
	return c.Conn.Write(request)
}
