package txnsession_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// mayCreateNewSession is a snippet of docs/reference/errors.md.
func mayCreateNewSession(err error) bool {
	return txnsession.IsFatal(err) && !txnsession.IsFenced(err) && !errors.Is(err, kerr.ProducerFenced)
}

func TestNoNewSessionAfterAPossibleTakeover(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		for code, want := range map[*kerr.Error]bool{kerr.InvalidTransactionTimeout: true, kerr.InvalidProducerEpoch: false} {
			session := e.Initialized("orders-0")
			e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.InitProducerID), Node: txntest.AnyNode, Action: txntest.Answer, Code: code.Code})
			err := session.Initialize(t.Context())
			require.True(t, txnsession.IsFatal(err) && !txnsession.IsFenced(err), "%v", err)
			require.Equal(t, want, mayCreateNewSession(err), "%v", err)
		}
	})
}

// The session cannot rule out a takeover, but the test knows that there is no other process.
// docs/errors.md advises a new session if a lease shows that the process is the only one.
func TestSoleProcessContinuesWithANewSessionAfterAPossibleTakeover(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("orders-0")
		tooLarge := &kgo.Record{Value: make([]byte, 2<<20)}
		require.Error(t, e.Begin(session, "tea").ProduceSync(t.Context(), tooLarge).FirstErr())
		e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.InitProducerID), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.InvalidProducerEpoch.Code})
		err := session.Initialize(t.Context())
		require.True(t, txnsession.IsFatal(err) && !mayCreateNewSession(err), "%v", err)

		require.NoError(t, openSession(e).Commit(t.Context()))
		e.RequireOrders("tea")
	})
}

// docs/reference/errors.md advises a new session after a fatal error that is no takeover.
func TestNewSessionRedoesTheWorkOfAnExpiredID(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := after(openSession, timeOut, expireID)(e)
		err := commit(t.Context(), session)
		require.True(t, txnsession.IsNotCommitted(err) && mayCreateNewSession(err), "%v", err)
		require.Error(t, session.Begin(t.Context()))

		require.NoError(t, commit(t.Context(), openSession(e)))
		e.RequireCommitted("orders", "tea")
	}, txntest.NumBrokers(1), txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transactional.id.expiration.ms": "10000"})))
}
