package txnsession_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// interruptRepair returns a producer whose repair of a lost abort gets no response to its EndTxn, until heal is called.
func (o *outage) interruptRepair(fault txntest.Action) (p *producer.Producer, heal func()) {
	o.Helper()
	p = o.producer()
	o.loseMarkers(p, firstAborts)
	cut := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: fault, Times: -1})
	bubble.Pass(25 * time.Second)
	require.Positive(o, cut.Hits())
	return p, cut.Remove
}

// abortWithSameTag takes over the ID "g/id" with the timeout that the coordinator reports, and aborts a transaction.
func (o *outage) abortWithSameTag() {
	o.Helper()
	described, err := kadm.NewClient(o.admin).DescribeTransactions(o.ctx(), "g/id")
	require.NoError(o, err)
	tagged := time.Duration(described["g/id"].TimeoutMillis) * time.Millisecond
	next, err := kgo.NewClient(append(o.cluster.Opts(), kgo.TransactionalID("g/id"), kgo.TransactionTimeout(tagged))...)
	require.NoError(o, err)
	defer next.Close()
	require.NoError(o, next.BeginTransaction())
	require.NoError(o, next.ProduceSync(o.ctx(), &kgo.Record{Topic: "out"}).FirstErr())
	require.NoError(o, next.EndTransaction(o.ctx(), kgo.TryAbort))
}

func TestTimeoutOfARepairIsNoTakeover(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 0}, func(o *outage) {
		p, heal := o.interruptRepair(txntest.CutBefore)
		bubble.Pass(2 * time.Minute)
		heal()
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, firstAborts)
	})
}

// The repair's EndTxn is applied, so the takeover bumps the epoch only once, as a timeout would.
func TestSuccessorsAbortIsNoTimeoutOfARepair(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 0}, func(o *outage) {
		old, heal := o.interruptRepair(txntest.CutAfter)
		heal()
		o.abortWithSameTag()
		bubble.Pass(2 * time.Minute)
		err := old.Begin(o.ctx())
		require.True(o, txnsession.IsFatal(err), "%v", err)
	})
}

// The successor's transaction starts so soon after the repair that only the repair's end tells them apart.
func TestFinishedRepairExplainsNoAbort(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 0}, func(o *outage) {
		old := o.producer()
		o.loseMarkers(old, firstAborts)
		for o.repairs.Load() == 0 {
			bubble.Pass(100 * time.Millisecond)
		}
		o.abortWithSameTag()
		bubble.Pass(2 * time.Minute)
		err := old.Initialize(o.ctx())
		require.True(o, txnsession.IsFenced(err), "%v", err)
	})
}
