package sharesink_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

func TestStartRetriesTheTransactionalID(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		failing := k.emb.Inject(txntest.Fault{Key: int16(kmsg.InitProducerID), Node: txntest.AnyNode, Times: -1, Action: txntest.Answer, Code: kerr.UnknownServerError.Code})
		defer time.AfterFunc(time.Minute, failing.Remove).Stop()
		started := make(chan struct{})
		w := k.run(k.nc, k.withClaimLog(), only(&task{start: func(context.Context) error {
			close(started)
			return nil
		}}))
		select {
		case <-started:
		case <-time.After(5 * time.Minute):
			require.FailNow(k, "the task has not started", "%v", w.stop())
		}
		require.Positive(k, failing.Hits())
		require.NoError(k, w.stop())
	})
}
