package txnsession_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txntest"
)

// These tests run cases of "When records can still be lost or duplicated" in docs/reference/kafka-bugs.md, each with
// and without what the page says helps.

// optionalACL is one of the three ACLs that docs/lost-markers.md recommends.
type optionalACL struct {
	resource kmsg.ACLResourceType
	name     string
	op       kmsg.ACLOperation
}

var (
	readOutput   = optionalACL{kmsg.ACLResourceTypeTopic, "out", kmsg.ACLOperationRead}
	readOffsets  = optionalACL{kmsg.ACLResourceTypeTopic, "__consumer_offsets", kmsg.ACLOperationRead}
	alterCluster = optionalACL{kmsg.ACLResourceTypeCluster, "kafka-cluster", kmsg.ACLOperationAlter}
	allThreeACLs = []optionalACL{readOutput, readOffsets, alterCluster}
)

// aclCase is a cluster whose user has the required ACLs and some of the optional ones.
type aclCase struct {
	acls       []optionalACL
	txnVersion int16
	isSafe     bool // the first transaction keeps its outcome
}

func eachACLCase(t *testing.T, cases map[string]aclCase, test func(o *outage, isSafe bool)) {
	t.Helper()
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			inOutage(t, outageSetup{user: documented, txnVersion: c.txnVersion}, func(o *outage) {
				o.seedOffsetsTopic()
				for _, acl := range c.acls {
					o.grant(acl)
				}
				test(o, c.isSafe)
			})
		})
	}
}

func (o *outage) grant(acl optionalACL) {
	o.Helper()
	req := kmsg.NewPtrCreateACLsRequest()
	req.Creations = []kmsg.CreateACLsRequestCreation{{
		ResourceType: acl.resource, ResourceName: acl.name, ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral,
		Principal: "User:" + o.user, Host: "*", Operation: acl.op, PermissionType: kmsg.ACLPermissionTypeAllow,
	}}
	resp, err := req.RequestWith(o.ctx(), o.admin)
	require.NoError(o, err)
	require.NoError(o, kerr.ErrorForCode(resp.Results[0].ErrorCode))
}

func TestReadAndAlterKeepACommitThroughACrashDuringItsRepair(t *testing.T) {
	eachACLCase(t, map[string]aclCase{
		"all three":  {allThreeACLs, 2, true},
		"only READ":  {[]optionalACL{readOutput, readOffsets}, 2, false},
		"only ALTER": {[]optionalACL{alterCluster}, 2, false},
	}, func(o *outage, isSafe bool) {
		p := o.producer()
		o.loseMarkers(p, firstCommits)
		emptyCommit := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
		bubble.Pass(25 * time.Second)
		kill(p)
		emptyCommit.Remove()
		require.Equal(o, isSafe, emptyCommit.Hits() == 0, "only a repair by an empty transaction sends EndTxn")

		o.producer()
		bubble.Pass(time.Second)
		o.requireFirst(isSafe)
	})
}

func TestReadOnConsumerOffsetsKeepsAbortedOffsetsFromASuccessorsCommit(t *testing.T) {
	eachACLCase(t, map[string]aclCase{
		"with READ":    {[]optionalACL{readOffsets}, 2, true},
		"without READ": {nil, 2, false},
	}, func(o *outage, isSafe bool) {
		old := o.producer()
		o.begin(old, "first", 10)
		kill(old)
		restore := o.cluster.TakeGroupOffline("g")
		p := o.producer() // aborts the first transaction
		restore()

		require.NoError(o, p.Begin(o.ctx()))
		if err := o.sendOffset(p, neighbor, 20); err != nil {
			o.abort(p)
			require.NoError(o, p.Begin(o.ctx()))
			require.NoError(o, o.sendOffset(p, neighbor, 20))
		}
		o.commit(p)
		offset, _ := o.offset()
		require.Equal(o, isSafe, offset == -1, "the group is at offset %d", offset)
	})
}

func TestTV2AndReadKeepASuccessorFromCommittingAnEarlierAbort(t *testing.T) {
	eachACLCase(t, map[string]aclCase{
		"TV2":        {[]optionalACL{readOutput}, 2, true},
		"before TV2": {[]optionalACL{readOutput}, 0, false},
	}, func(o *outage, isSafe bool) {
		old := o.producer()
		require.NoError(o, old.Begin(o.ctx()))
		require.NoError(o, old.ProduceSync(o.ctx(), &kgo.Record{Topic: "out", Value: []byte("aborted")}).FirstErr())
		restore := o.takeTopicOffline("out")
		o.abort(old)
		require.NoError(o, old.Begin(o.ctx()))
		require.NoError(o, old.ProduceSync(o.ctx(), &kgo.Record{Topic: "out", Partition: 1, Value: []byte("elsewhere")}).FirstErr())
		o.commit(old)
		kill(old)
		restore()

		p := o.producer()
		require.NoError(o, p.Begin(o.ctx()))
		require.Error(o, o.work(p, "second", 20))
		o.abort(p)
		bubble.Pass(time.Minute)
		if isSafe {
			require.Equal(o, []string{"elsewhere"}, o.visible())
		} else {
			require.Contains(o, o.visible(), "aborted")
		}
	})
}

func TestCommitIsRepairedWithoutReadOnlyIfRetentionHasKeptItsFirstRecord(t *testing.T) {
	eachACLCase(t, map[string]aclCase{
		"kept":    {nil, 2, true},
		"deleted": {nil, 2, false},
	}, func(o *outage, isKept bool) {
		p := o.producer()
		if !isKept { // Kafka moves the last stable offset with the start of the log
			p, _ = o.misinformedProducer(kmsg.ListOffsets, func(resp kmsg.Response) {
				resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset = 1
			})
		}
		o.begin(p, "first", 10)
		require.NoError(o, p.ProduceSync(o.ctx(), &kgo.Record{Topic: "out", Value: []byte("last")}).FirstErr())
		restore := o.takeTopicOffline("out")
		o.commit(p)
		restore()
		bubble.Pass(time.Minute)

		o.begin(p, "second", 20)
		o.abort(p)
		require.Equal(o, isKept, slices.Contains(o.visible(), "last"))
	})
}

// The session suspects nothing until the next transaction has added the partition or sent offsets. That one aborts.
func TestReadAlterAndTV2KeepACommitWhoseLossIsFoundLate(t *testing.T) {
	eachACLCase(t, map[string]aclCase{
		"all three":     {allThreeACLs, 2, true},
		"without ALTER": {[]optionalACL{readOutput, readOffsets}, 2, false},
		"before TV2":    {allThreeACLs, 0, false},
	}, func(o *outage, isSafe bool) {
		p := o.producer()
		o.begin(p, "first", 10)
		time.AfterFunc(3*time.Second, o.cluster.TakeGroupOffline("g"))
		o.commit(p)
		require.NoError(o, p.Begin(o.ctx()))
		_ = o.work(p, "second", 20) // it may find the loss, and is aborted in any case
		o.abort(p)
		bubble.Pass(time.Minute)
		offset, _ := o.offset()
		require.Equal(o, isSafe, offset == 10, "the group is at offset %d", offset)
	})
}

// The predecessor's last transaction was aborted, but the one with the lost marker was committed.
func TestReadKeepsASuccessorFromAbortingACommitThatItCannotIdentify(t *testing.T) {
	eachACLCase(t, map[string]aclCase{
		"with READ":    {[]optionalACL{readOutput}, 2, true},
		"without READ": {nil, 2, false},
	}, func(o *outage, isSafe bool) {
		old := o.producer()
		o.begin(old, "first", 10)
		restore := o.takeTopicOffline("out")
		o.commit(old)
		require.NoError(o, old.Begin(o.ctx()))
		require.NoError(o, old.ProduceSync(o.ctx(), &kgo.Record{Topic: "out", Partition: 1}).FirstErr())
		o.abort(old)
		kill(old)
		restore()

		p := o.producer()
		require.NoError(o, p.Begin(o.ctx()))
		require.Equal(o, isSafe, o.work(p, "second", 20) != nil)
		o.abort(p)
		bubble.Pass(time.Minute)
		require.Equal(o, isSafe, o.pending(), "an operator can still write the commit marker")
		require.False(o, slices.Contains(o.visible(), "first"))
	})
}
