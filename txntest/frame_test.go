package txntest_test

import (
	"encoding/binary"
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/txntest"
)

// rawConn is a connection to a node without a client.
type rawConn struct {
	net.Conn

	t testing.TB
}

func dialNode(t testing.TB, c *txntest.Cluster, node int) *rawConn {
	t.Helper()
	conn, err := net.Dial("tcp", c.ListenAddrs()[node])
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	require.NoError(t, conn.SetDeadline(time.Now().Add(20*time.Second)))
	return &rawConn{conn, t}
}

func frameOf(corr int32, req kmsg.Request) []byte {
	return kmsg.NewRequestFormatter(kmsg.FormatterClientID("raw")).AppendRequest(nil, req, corr)
}

func (c *rawConn) send(corr int32, req kmsg.Request) {
	c.t.Helper()
	_, err := c.Write(frameOf(corr, req))
	require.NoError(c.t, err)
}

// readResponse reads a frame and returns its correlation ID.
func (c *rawConn) readResponse() int32 {
	c.t.Helper()
	head := make([]byte, 8)
	_, err := io.ReadFull(c, head)
	require.NoError(c.t, err)
	_, err = io.CopyN(io.Discard, c, int64(binary.BigEndian.Uint32(head))-4)
	require.NoError(c.t, err)
	return int32(binary.BigEndian.Uint32(head[4:]))
}

// closed waits for the node to close the connection.
func (c *rawConn) closed(why string) {
	c.t.Helper()
	_, err := io.Copy(io.Discard, c)
	var timeout net.Error
	if ok := err == nil; !ok {
		require.NotErrorAs(c.t, err, &timeout, why)
	}
}

// A malformed frame closes only its own connection.
func TestMalformedFrames(t *testing.T) {
	t.Parallel()
	c := oneNode(t)
	bystander := dialNode(t, c, 0)
	for name, b := range map[string][]byte{
		"negative size":       {0xff, 0xff, 0xff, 0xff},
		"size of nothing":     {0, 0, 0, 0},
		"too short":           {0, 0, 0, 3, 1, 2, 3},
		"no header":           {0, 0, 0, 4, 0, 0, 0, 0},
		"half a header":       {0, 0, 0, 8, 0, 3, 0, 9, 0, 0, 0, 1},
		"over 100 MiB":        {0x06, 0x40, 0, 1},
		"not Kafka":           []byte("GET / HTTP/1.1\r\nHost: kafka\r\n\r\n"),
		"client ID too long":  {0, 0, 0, 12, 0, 3, 0, 9, 0, 0, 0, 1, 0x7f, 0xff, 'x', 'y'},
		"body truncated":      truncated(frameOf(1, kmsg.NewPtrMetadataRequest())),
		"negative version":    frameOf(1, anyVersion{kmsg.NewPtrListGroupsRequest(), -1}),
		"unterminated header": {0, 0, 0, 10, 0, 18, 0, 3, 0, 0, 0, 1, 0xff, 0xff},
	} {
		conn := dialNode(t, c, 0)
		conn.send(1, kmsg.NewPtrApiVersionsRequest())
		require.EqualValues(t, 1, conn.readResponse(), name)
		_, err := conn.Write(b)
		require.NoError(t, err)
		conn.closed(name)
	}
	bystander.send(7, kmsg.NewPtrApiVersionsRequest())
	require.EqualValues(t, 7, bystander.readResponse())
}

// truncated returns a frame without its last byte, and with the size that fits.
func truncated(frame []byte) []byte {
	binary.BigEndian.PutUint32(frame, binary.BigEndian.Uint32(frame)-1)
	return frame[:len(frame)-1]
}

// The client closes the connection in the middle of a frame.
func TestTruncatedFrames(t *testing.T) {
	t.Parallel()
	c := oneNode(t)
	frame := frameOf(1, kmsg.NewPtrMetadataRequest())
	for n := range frame {
		conn := dialNode(t, c, 0)
		_, err := conn.Write(frame[:n])
		require.NoError(t, err)
		require.NoError(t, conn.Conn.(*net.TCPConn).CloseWrite())
		conn.closed("cut")
	}
	require.NoError(t, kgoPing(t, c))
}

// Responses arrive in request order, whether they come from kfake or the proxy.
func TestPipelinedRequests(t *testing.T) {
	t.Parallel()
	c := oneNode(t)
	conn := dialNode(t, c, 0)
	fetch := kmsg.NewPtrFetchRequest()
	fetch.Version, fetch.MaxWaitMillis, fetch.MinBytes = 11, 50, 1
	topic := kmsg.NewFetchRequestTopic()
	topic.Topic = "t"
	topic.Partitions = append(topic.Partitions, kmsg.NewFetchRequestTopicPartition())
	fetch.Topics = append(fetch.Topics, topic)
	for corr := range int32(20) {
		switch corr % 4 {
		case 0:
			conn.send(corr, fetch)
		case 1:
			conn.send(corr, kmsg.NewPtrEndTxnRequest())
		case 2:
			conn.send(corr, kmsg.NewPtrMetadataRequest())
		case 3:
			conn.send(corr, kmsg.NewPtrApiVersionsRequest())
		}
	}
	for corr := range int32(20) {
		require.Equal(t, corr, conn.readResponse())
	}
}

// The client closes the connection right after it.
func TestProduceWithoutAcksArrives(t *testing.T) {
	t.Parallel()
	c := oneNode(t)
	for i := range 20 {
		req := kmsg.NewPtrProduceRequest()
		req.Version, req.Acks = 9, 0
		topic := kmsg.NewProduceRequestTopic()
		topic.Topic = "t"
		p := kmsg.NewProduceRequestTopicPartition()
		p.Records = plainBatch("x")
		topic.Partitions = append(topic.Partitions, p)
		req.Topics = append(req.Topics, topic)
		conn := dialNode(t, c, 0)
		conn.send(1, req)
		require.NoError(t, conn.Close())
		require.Eventually(t, func() bool { return len(committed(t, c)) == i+1 }, 10*time.Second, time.Millisecond,
			"the record arrives")
	}
}

func FuzzFrames(f *testing.F) {
	c, err := txntest.Start(txntest.NumBrokers(1), txntest.SeedTopics(1, "t"), txntest.KIP939(), txntest.KIP1309(), txntest.KIP1289(txntest.LocksHeld))
	require.NoError(f, err)
	f.Cleanup(c.Close)
	for key := range int16(100) {
		if req := kmsg.RequestForKey(key); req != nil {
			req.SetVersion(req.MaxVersion())
			f.Add(frameOf(1, req))
		}
	}
	for _, req := range []kmsg.Request{
		anyVersion{wire.NewInitProducerIDRequest(), wire.SessionTimeoutVersion}, wire.NewTxnHeartbeatRequest(),
		wire.NewTxnShareAcknowledgeRequest(), wire.NewAddShareAcksToTxnRequest(),
	} {
		f.Add(frameOf(1, req))
	}
	f.Add([]byte{0, 0, 0, 0})
	cl, err := kgo.NewClient(c.Opts()...)
	require.NoError(f, err)
	f.Cleanup(cl.Close)
	f.Fuzz(func(t *testing.T, b []byte) {
		conn := dialNode(t, c, 0)
		_, _ = conn.Write(b)
		require.NoError(t, conn.Conn.(*net.TCPConn).CloseWrite())
		conn.closed("fuzzed")
		require.NoError(t, cl.Ping(t.Context()))
	})
}
