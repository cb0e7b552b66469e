package txntest_test

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/txntest"
)

// Any share request results in either a response or a closed connection.
func FuzzShareRequests(f *testing.F) {
	c, err := txntest.Start(txntest.NumBrokers(1), txntest.SeedTopics(1, "t"), txntest.KIP1289(txntest.LocksHeld))
	require.NoError(f, err)
	f.Cleanup(c.Close)
	cl, err := kgo.NewClient(c.Opts()...)
	require.NoError(f, err)
	f.Cleanup(cl.Close)

	group, member := "g", "m"
	batch := kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{LastOffset: 1, AcknowledgeTypes: []int8{1, 3}}
	topics := []kmsg.ShareAcknowledgeRequestTopic{{
		Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{{AcknowledgementBatches: []kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{batch}}},
	}}
	seed := func(req kmsg.Request, version int16) {
		req.SetVersion(version)
		f.Add(req.Key(), version, req.AppendTo(nil))
	}
	for version := int16(1); version <= 2; version++ {
		for _, epoch := range []int32{-1, 0, 1} {
			seed(&kmsg.ShareFetchRequest{
				GroupID: &group, MemberID: &member, ShareSessionEpoch: epoch,
				Topics: []kmsg.ShareFetchRequestTopic{{Partitions: []kmsg.ShareFetchRequestTopicPartition{{}}}},
			}, version)
			seed(&kmsg.ShareAcknowledgeRequest{GroupID: &group, MemberID: &member, ShareSessionEpoch: epoch, Topics: topics}, version)
		}
	}
	seed(&wire.TxnShareAcknowledgeRequest{TransactionalID: "id", GroupID: group, MemberID: member, Topics: topics}, 0)
	seed(&wire.AddShareAcksToTxnRequest{TransactionalID: "id", GroupID: group}, 0)
	seed(&kmsg.WriteTxnMarkersRequest{Markers: []kmsg.WriteTxnMarkersRequestMarker{{
		Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: "__share_group_state", Partitions: []int32{0}}},
	}}}, 1)
	f.Fuzz(func(t *testing.T, key, version int16, body []byte) {
		conn := dialNode(t, c, 0)
		head := &kmsg.ApiVersionsRequest{Version: 3} // flexible, as all of these are
		frame := frameOf(1, head)
		frame = append(frame[:len(frame)-len(head.AppendTo(nil))], body...)
		frame[0], frame[1], frame[2], frame[3] = byte((len(frame)-4)>>24), byte((len(frame)-4)>>16), byte((len(frame)-4)>>8), byte(len(frame)-4)
		frame[4], frame[5], frame[6], frame[7] = byte(key>>8), byte(key), byte(version>>8), byte(version)
		_, _ = conn.Write(frame)
		require.NoError(t, conn.Conn.(*net.TCPConn).CloseWrite())
		conn.closed("fuzzed")
		require.NoError(t, cl.Ping(t.Context()))
	})
}
