package wire_test

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
	"pgregory.net/rapid"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

var (
	_ kmsg.SetThrottleResponse = (*wire.TxnHeartbeatResponse)(nil)
	_ kmsg.SetThrottleResponse = (*wire.AddShareAcksToTxnResponse)(nil)
	_ kmsg.SetThrottleResponse = (*wire.TxnShareAcknowledgeResponse)(nil)
)

// draftRequests make the requests of the drafts with a key.
var draftRequests = map[int16]func(key int16) kmsg.Request{
	wire.TxnHeartbeatKey: func(key int16) kmsg.Request {
		v := new(wire.TxnHeartbeatRequest)
		v.ApiKey = key
		return v
	},
	wire.AddShareAcksToTxnKey: func(key int16) kmsg.Request {
		v := new(wire.AddShareAcksToTxnRequest)
		v.ApiKey = key
		return v
	},
	wire.TxnShareAcknowledgeKey: func(key int16) kmsg.Request {
		v := new(wire.TxnShareAcknowledgeRequest)
		v.ApiKey = key
		return v
	},
}

// Once kmsg has a request, this package does not need its own type for it.
func TestKmsgHasNoDraft(t *testing.T) {
	for key := range draftRequests {
		require.Greater(t, key, int16(kmsg.MaxKey), "kmsg has %s under this key: compare its layout with ours, and use it", kmsg.NameForKey(key))
	}
	for key := int16(0); key <= kmsg.MaxKey; key++ {
		require.NotContains(t, []string{"AddShareAcksToTxn", "TxnHeartbeat", "TxnShareAcknowledge"}, kmsg.NameForKey(key), "kmsg has it as key %d", key)
	}
}

func TestDraftsKeepTheirKey(t *testing.T) {
	for key, newRequest := range draftRequests {
		for _, tt := range []struct{ set, want int16 }{{0, key}, {99, 99}} {
			req := newRequest(tt.set)
			require.Equal(t, tt.want, req.Key())
			resp := req.ResponseKind()
			require.Equal(t, tt.want, resp.Key())
			require.IsType(t, req, resp.RequestKind())
			require.Equal(t, tt.want, resp.RequestKind().Key())
			_, after := resp.(kmsg.ThrottleResponse).Throttle()
			require.True(t, after, "the broker throttles after its response")
		}
	}
}

var (
	topicID      = [16]byte{0xa0, 0xa1, 0xa2, 0xa3, 0xa4, 0xa5, 0xa6, 0xa7, 0xa8, 0xa9, 0xaa, 0xab, 0xac, 0xad, 0xae, 0xaf}
	identityHead = concat(
		[]byte{0x03, 't', 'x'},         // TransactionalId: compact string, length+1
		[]byte{1, 2, 3, 4, 5, 6, 7, 8}, // ProducerId: int64
		[]byte{0x09, 0x0a},             // ProducerEpoch: int16
	)
	responseHead = concat(
		[]byte{0x01, 0x02, 0x03, 0x04}, // ThrottleTimeMs: int32
		[]byte{0x00, 0x5a},             // ErrorCode: int16
		[]byte{0x03, 'n', 'o'},         // ErrorMessage: compact nullable string
	)
)

func TestDraftLayouts(t *testing.T) {
	no, rack := "no", "r"

	beat := wire.NewTxnHeartbeatRequest()
	beat.TransactionalID, beat.ProducerID, beat.ProducerEpoch = "tx", 0x0102030405060708, 0x090a

	add := wire.NewAddShareAcksToTxnRequest()
	add.TransactionalID, add.ProducerID, add.ProducerEpoch = "tx", 0x0102030405060708, 0x090a
	add.GroupID = "g"
	add.Topics = []wire.AddShareAcksToTxnRequestTopic{{TopicID: topicID, Partitions: []int32{0x10111213, 5}}}

	stage := wire.NewTxnShareAcknowledgeRequest()
	stage.TransactionalID, stage.ProducerID, stage.ProducerEpoch = "tx", 0x0102030405060708, 0x090a
	stage.GroupID, stage.MemberID, stage.MemberEpoch = "g", "me", 0x0b0c0d0e
	stage.Topics = []kmsg.ShareAcknowledgeRequestTopic{{
		TopicID: topicID,
		Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{{
			Partition: 0x10111213,
			AcknowledgementBatches: []kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{{
				FirstOffset: 0x2021222324252627, LastOffset: 0x2021222324252628, AcknowledgeTypes: []int8{1, 3},
			}},
		}},
	}}

	beaten := new(wire.TxnHeartbeatResponse)
	beaten.ThrottleMillis, beaten.ErrorCode, beaten.ErrorMessage = 0x01020304, 90, &no
	added := new(wire.AddShareAcksToTxnResponse)
	added.ThrottleMillis, added.ErrorCode = 0x01020304, 16
	staged := new(wire.TxnShareAcknowledgeResponse)
	staged.ThrottleMillis, staged.ErrorCode, staged.ErrorMessage = 0x01020304, 90, &no
	staged.Topics = []kmsg.ShareAcknowledgeResponseTopic{{
		TopicID: topicID,
		Partitions: []kmsg.ShareAcknowledgeResponseTopicPartition{{
			Partition:     0x10111213,
			ErrorCode:     121,
			CurrentLeader: kmsg.ShareAcknowledgeResponseTopicPartitionCurrentLeader{LeaderID: 0x20212223, LeaderEpoch: 0x24252627},
		}},
	}}
	staged.NodeEndpoints = []kmsg.ShareAcknowledgeResponseNodeEndpoint{{NodeID: 0x30313233, Host: "h", Port: 0x34353637, Rack: &rack}}

	for _, tt := range []struct {
		msg, fresh message
		want       []byte
	}{
		{beat, wire.NewTxnHeartbeatRequest(), concat(identityHead, []byte{0x00})}, // no tags
		{beaten, new(wire.TxnHeartbeatResponse), concat(responseHead, []byte{0x00})},
		{add, wire.NewAddShareAcksToTxnRequest(), concat(
			identityHead,
			[]byte{0x02, 'g'},              // GroupId: compact string
			[]byte{0x02},                   // Topics: compact array, length+1
			topicID[:],                     // TopicId: uuid
			[]byte{0x03},                   // Partitions: compact array
			[]byte{0x10, 0x11, 0x12, 0x13}, // int32
			[]byte{0x00, 0x00, 0x00, 0x05}, // int32
			[]byte{0x00},                   // no tags of the topic
			[]byte{0x00},                   // of the request
		)},
		{added, new(wire.AddShareAcksToTxnResponse), concat(
			[]byte{0x01, 0x02, 0x03, 0x04, 0x00, 0x10},
			[]byte{0x00}, // ErrorMessage: null
			[]byte{0x00}, // no tags
		)},
		{stage, wire.NewTxnShareAcknowledgeRequest(), concat(
			identityHead,
			[]byte{0x02, 'g'},              // GroupId: compact string
			[]byte{0x03, 'm', 'e'},         // MemberId: compact string
			[]byte{0x0b, 0x0c, 0x0d, 0x0e}, // MemberEpoch: int32
			[]byte{0x02},                   // Topics: compact array, length+1
			topicID[:],                     // TopicId: uuid
			[]byte{0x02},                   // Partitions: compact array
			[]byte{0x10, 0x11, 0x12, 0x13}, // PartitionIndex: int32
			[]byte{0x02},                   // AcknowledgementBatches: compact array
			[]byte{0x20, 0x21, 0x22, 0x23, 0x24, 0x25, 0x26, 0x27}, // FirstOffset: int64
			[]byte{0x20, 0x21, 0x22, 0x23, 0x24, 0x25, 0x26, 0x28}, // LastOffset: int64
			[]byte{0x03, 0x01, 0x03},                               // AcknowledgeTypes: compact array of int8
			[]byte{0x00},                                           // no tags of the batch
			[]byte{0x00},                                           // of the partition
			[]byte{0x00},                                           // of the topic
			[]byte{0x00},                                           // of the request
		)},
		{staged, new(wire.TxnShareAcknowledgeResponse), concat(
			responseHead,
			[]byte{0x02},                   // Responses: compact array, length+1
			topicID[:],                     // TopicId
			[]byte{0x02},                   // Partitions: compact array
			[]byte{0x10, 0x11, 0x12, 0x13}, // PartitionIndex: int32
			[]byte{0x00, 0x79},             // ErrorCode: int16
			[]byte{0x00},                   // ErrorMessage: null
			[]byte{0x20, 0x21, 0x22, 0x23}, // CurrentLeader.LeaderId: int32
			[]byte{0x24, 0x25, 0x26, 0x27}, // CurrentLeader.LeaderEpoch: int32
			[]byte{0x00},                   // no tags of the leader
			[]byte{0x00},                   // of the partition
			[]byte{0x00},                   // of the topic
			[]byte{0x02},                   // NodeEndpoints: compact array
			[]byte{0x30, 0x31, 0x32, 0x33}, // NodeId: int32
			[]byte{0x02, 'h'},              // Host: compact string
			[]byte{0x34, 0x35, 0x36, 0x37}, // Port: int32
			[]byte{0x02, 'r'},              // Rack: compact nullable string
			[]byte{0x00},                   // no tags of the endpoint
			[]byte{0x00},                   // of the response
		)},
	} {
		t.Run(reflect.TypeOf(tt.msg).Elem().Name(), func(t *testing.T) {
			require.Equal(t, tt.want, tt.msg.AppendTo(nil))
			require.NoError(t, tt.fresh.ReadFrom(tt.want))
			require.Equal(t, tt.msg, tt.fresh)
			requireExactLength(t, tt.msg)
		})
	}
	require.Error(t, new(wire.TxnHeartbeatRequest).ReadFrom(make([]byte, 12)), "a null transactional ID")
}

func TestDraftRoundTrip(t *testing.T) {
	for _, newRequest := range draftRequests {
		req := newRequest(0)
		for _, kind := range []any{req, req.ResponseKind()} {
			kind := reflect.TypeOf(kind).Elem()
			t.Run(kind.Name(), func(t *testing.T) {
				rapid.Check(t, func(t *rapid.T) {
					// ReadFrom must overwrite what was there before.
					sent, got := reflect.New(kind), reflect.New(kind)
					fill(t, "sent", sent.Elem())
					fill(t, "overwritten", got.Elem())
					got.Elem().FieldByName("ApiKey").Set(sent.Elem().FieldByName("ApiKey"))
					require.NoError(t, got.Interface().(message).ReadFrom(sent.Interface().(message).AppendTo(nil)))
					require.Equal(t, sent.Interface(), got.Interface())
				})
			})
		}
	}
}

// The nested layouts are those of ShareAcknowledge v1.
func TestTxnShareAcknowledgeIsShareAcknowledgeInside(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var req wire.TxnShareAcknowledgeRequest
		fill(t, "request", reflect.ValueOf(&req).Elem())
		plain := kmsg.ShareAcknowledgeRequest{Version: 1, Topics: req.Topics, UnknownTags: req.UnknownTags}
		const head = 1 + 1 + 4 // GroupId null, MemberId null, ShareSessionEpoch
		tail := plain.AppendTo(nil)[head:]
		b := req.AppendTo(nil)
		require.Equal(t, tail, b[len(b)-len(tail):])

		var resp wire.TxnShareAcknowledgeResponse
		fill(t, "response", reflect.ValueOf(&resp).Elem())
		plainResp := kmsg.ShareAcknowledgeResponse{
			Version: 1, ThrottleMillis: resp.ThrottleMillis, ErrorCode: resp.ErrorCode, ErrorMessage: resp.ErrorMessage,
			Topics: resp.Topics, NodeEndpoints: resp.NodeEndpoints, UnknownTags: resp.UnknownTags,
		}
		require.Equal(t, plainResp.AppendTo(nil), resp.AppendTo(nil))
	})
}

// An array that claims more elements than the message has room for takes no
// memory.
func TestHugeArrayTakesNoMemory(t *testing.T) {
	head := (&wire.TxnShareAcknowledgeRequest{}).AppendTo(nil)
	b := append(kbin.AppendUvarint(head[:len(head)-2:len(head)-2], 1<<20), make([]byte, 1<<20)...)
	allocs := testing.AllocsPerRun(1, func() {
		require.ErrorIs(t, new(wire.TxnShareAcknowledgeRequest).ReadFrom(b), kbin.ErrNotEnoughData)
	})
	require.Less(t, allocs, 100.0)
}
