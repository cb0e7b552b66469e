package txnsession_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// The session suspects nothing until the next transaction has added the partition or sent offsets. That one aborts.
func TestReadAlterAndTV2KeepACommitWhoseLossIsFoundLate(t *testing.T) {
	eachAdviceCase(t, map[string]adviceCase{
		"as advised":    {allThreeACLs, 2, true},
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
		o.pass(time.Minute)
		offset, _ := o.offset()
		require.Equal(o, isSafe, offset == 10, "the group is at offset %d", offset)
	})
}

// The predecessor's last transaction was aborted, but the one with the lost marker was committed.
func TestReadKeepsASuccessorFromAbortingACommitThatItCannotIdentify(t *testing.T) {
	eachAdviceCase(t, map[string]adviceCase{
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
		o.pass(time.Minute)
		require.Equal(o, isSafe, o.pending(), "an operator can still write the commit marker")
		require.False(o, slices.Contains(o.visible(), "first"))
	})
}
