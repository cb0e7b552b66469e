package txnsession_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// Before TV2, the owner's next transaction has the epoch of the one that the takeover saw.
func TestFailedTakeoverDoesNotEndTheOwnersTransaction(t *testing.T) {
	eachOutage(t, func(o *outage) {
		owner := o.producer()
		o.begin(owner, "first", 10)
		resume := o.cluster.StallMarkers()
		o.end(owner, true)

		denied := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.InitProducerID), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.ConcurrentTransactions.Code, Times: -1})
		rival, err := txnsession.New(o.process(), "g/id")
		require.NoError(o, err)
		ctx, cancel := context.WithTimeout(o.ctx(), time.Second)
		defer cancel()
		require.Error(o, rival.Initialize(ctx))
		require.NoError(o, rival.Close(o.ctx()))
		require.Positive(o, denied.Hits())
		denied.Remove()
		resume()

		o.begin(owner, "second", 20)
		o.pass(15 * time.Second)
		o.end(owner, false)
		o.pass(time.Second)
		o.requireFirst(true)
	}, superuser)
}
